# The definitions of docs/tutorial.md. ../demo/data/SOURCE.md describes the columns of the data files.
{kind: project, name: customers, owner: crm}
---
{kind: project, name: shop, owner: ranking}
---
{kind: entity, name: household, keys: [{name: household_id, type: Int64}]}
---
{kind: entity, name: product, keys: [{name: product_id, type: Int64}]}
---
kind: entity
name: household_department
keys: [{name: household_id, type: Int64}, {name: department, type: String}]
partition_by: [household_id]
---
kind: feature_group
project: customers
name: profiles
version: 1
entity: household
event_time: event_time
history: true
features:
  - {name: household_size, type: String}
  - {name: income, type: String, personal: true}
---
{kind: grant, project: customers, group: profiles@1, features: [household_size], to: shop}
---
kind: feature_group
project: shop
name: products
version: 1
entity: product
event_time: none
history: true
features:
  - {name: department, type: String}
---
kind: feature_group
project: shop
name: sales
version: 1
entity: product
event_time: event_time
history: true
features:
  - {name: units_7d, type: Int32, description: Units sold in 7 days}
  - {name: last_price, type: Float32, description: Dollars per unit at the last sale}
checks:
  - {name: price_in_dollars, expression: last_price < 100, mostly: 0.99}
---
kind: feature_group
project: shop
name: purchases
version: 1
entity: household_department
event_time: at
history: true
features:
  - {name: purchase_id, type: Int64}
  - {name: amount, type: Float64}
event_id: purchase_id
aggregates:
  - {name: spend_7d, function: sum, of: amount, window: 7d}
---
kind: feature_view
project: shop
name: rank
version: 1
entities:
  - household
  - product
  - {entity: household_department, keys: {department: {feature: department}}}
features:
  - {group: customers/profiles@1, feature: household_size}
  - {group: shop/products@1, feature: department}
  - {group: shop/sales@1, feature: units_7d}
  - {group: shop/sales@1, feature: last_price}
  - {group: shop/purchases@1, feature: spend_7d}
on_demand:
  - {name: is_regular, expression: "coalesce(spend_7d, 0) >= 10"}
