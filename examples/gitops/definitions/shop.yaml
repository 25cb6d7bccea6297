kind: project
name: shop
access: {owners: [git], writers: [loader], readers: [ranker]}
---
kind: feature_group
project: shop
name: prices
version: 1
entity: product
features:
  - {name: price, type: Decimal128(2)}
  - {name: stock, type: Int32}
---
kind: feature_view
project: shop
name: offer
version: 1
entities: [product]
features:
  - {group: shop/prices@1, feature: price}
  - {group: shop/prices@1, feature: stock}
