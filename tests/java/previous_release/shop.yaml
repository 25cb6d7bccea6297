kind: project
name: shop
quota: {memory_mib: 64}
---
kind: entity
name: product
keys: [{name: product_id, type: Int64}]
---
kind: entity
name: brand
keys: [{name: brand_id, type: Int64}]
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
  - {name: brand_id, type: Int64}
checks:
  - {name: in_stock, expression: units IS NULL OR units >= 0}
---
kind: feature_group
project: shop
name: orders
version: 1
entity: brand
event_time: at
event_id: order_id
features:
  - {name: order_id, type: Int64}
  - {name: amount, type: Float64}
aggregates:
  - {name: revenue, function: sum, of: amount, window: lifetime}
---
kind: feature_view
project: shop
name: rank
version: 1
entities:
  - product
  - {entity: brand, keys: {brand_id: {feature: brand_id}}}
features:
  - {group: shop/products@1, feature: units}
  - {group: shop/products@1, feature: brand_id, hidden: true}
  - {group: shop/orders@1, feature: revenue}
