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
event_time: at
features:
  - {name: title, type: String}
  - {name: units, type: Int32}
---
kind: feature_view
project: shop
name: rank
version: 1
entities: [product]
features:
  - {group: shop/products@1, feature: title}
  - {group: shop/products@1, feature: units}
---
kind: feature_view
project: shop
name: revenue
version: 1
entities: [product]
features:
  - {group: shop/products@1, feature: units}
inputs:
  - {name: price, type: Float64}
on_demand:
  - {name: revenue, expression: units * price}
