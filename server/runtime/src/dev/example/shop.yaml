# A first catalog: what a shop knows about its products, and the view that a ranking model reads.
kind: project
name: shop
---
kind: entity
name: product
keys: [{name: product_id, type: Int64}]
---
kind: feature_group
project: shop
name: products
version: 1
entity: product
event_time: none
features:
  - {name: title, type: String}
  - {name: price, type: Decimal128(2)}
  - {name: units_28d, type: Int32, description: "Units sold in 28 days"}
  - {name: first_sold, type: Date}
---
kind: feature_view
project: shop
name: rank
version: 1
entities: [product]
features:
  - {group: shop/products@1, feature: title}
  - {group: shop/products@1, feature: price}
  - {group: shop/products@1, feature: units_28d}
