# An aggregate and an on-demand feature. The previous release must be able to apply this file.
kind: project
name: sales
---
kind: entity
name: buyer
keys: [{name: buyer_id, type: Int64}]
---
kind: feature_group
project: sales
name: orders
version: 1
entity: buyer
event_time: at
event_id: order_id
features: [{name: order_id, type: Int64}, {name: amount, type: Int64}]
aggregates: [{name: spend, function: sum, of: amount, window: 7d}]
---
kind: feature_view
project: sales
name: spending
version: 1
entities: [buyer]
features: [{group: sales/orders@1, feature: spend}]
on_demand: [{name: excess, expression: spend - 100}]
