# Prices from the Kafka topic `prices`, and a view that reads them. See docs/guides/kafka.md.
kind: project
name: shop
---
kind: entity
name: product
keys: [{name: product_id, type: Int64}]
---
kind: feature_group
project: shop
name: prices
version: 1
entity: product
event_time: none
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
---
kind: source
project: shop
name: prices
topic: prices
format: json
group: shop/prices@1
