{kind: project, name: shop}
---
{kind: entity, name: customer, keys: [{name: customer_id, type: Int64}]}
---
{kind: entity, name: product, keys: [{name: product_id, type: Int64}]}
---
kind: entity
name: customer_brand
keys: [{name: customer_id, type: Int64}, {name: brand_id, type: Int64}]
partition_by: [customer_id]
---
{kind: entity, name: parcel, keys: [{name: parcel_id, type: Int64}]}
---
kind: feature_group
project: shop
name: profiles
version: 1
entity: customer
event_time: at
history: true
features:
  - {name: budget, type: Int32}
  - {name: tenure, type: Int32}
  - {name: visits, type: Int32}
  - {name: points, type: Int32}
  - {name: churn_risk, type: Float32}
  - {name: return_rate, type: Float32}
  - {name: discount_share, type: Float32}
  - {name: mobile_share, type: Float32}
---
kind: feature_group
project: shop
name: products
version: 1
entity: product
event_time: at
history: true
features: [{name: brand_id, type: Int64}, {name: price, type: Int32}]
---
kind: feature_group
project: shop
name: customer_orders
version: 1
entity: customer
event_time: at
event_id: order_id
history: true
features: [{name: order_id, type: Int64}, {name: amount, type: Int64}]
aggregates:
  - {name: orders_1d, function: count, window: 1d}
  - {name: spend_1d, function: sum, of: amount, window: 1d}
---
kind: feature_group
project: shop
name: brand_orders
version: 1
entity: customer_brand
event_time: at
event_id: order_id
history: true
features: [{name: order_id, type: Int64}, {name: amount, type: Int64}]
aggregates:
  - {name: brand_orders_1d, function: count, window: 1d}
  - {name: brand_spend_1d, function: sum, of: amount, window: 1d}
---
kind: feature_group
project: shop
name: product_sales
version: 1
entity: product
event_time: at
event_id: order_id
history: true
features: [{name: order_id, type: Int64}, {name: amount, type: Int64}]
aggregates:
  - {name: sales_1d, function: count, window: 1d}
  - {name: revenue_1d, function: sum, of: amount, window: 1d}
  - {name: sales_1m, function: count, window: 1m, hop: 5s}
---
kind: feature_group
project: shop
name: parcels
version: 1
entity: parcel
event_time: at
history: true
features: [{name: grams, type: Int64}]
---
{kind: source, project: shop, name: customer_orders, topic: by_customer, format: json, group: shop/customer_orders@1}
---
{kind: source, project: shop, name: brand_orders, topic: by_customer, format: json, group: shop/brand_orders@1}
---
{kind: source, project: shop, name: product_sales, topic: by_product, format: json, group: shop/product_sales@1}
---
kind: feature_view
project: shop
name: rank
version: 1
entities:
  - customer
  - product
  - {entity: customer_brand, keys: {brand_id: {feature: brand_id}}}
features:
  - {group: shop/profiles@1, feature: budget}
  - {group: shop/profiles@1, feature: tenure}
  - {group: shop/profiles@1, feature: visits}
  - {group: shop/profiles@1, feature: points}
  - {group: shop/profiles@1, feature: churn_risk}
  - {group: shop/profiles@1, feature: return_rate}
  - {group: shop/profiles@1, feature: discount_share}
  - {group: shop/profiles@1, feature: mobile_share}
  - {group: shop/products@1, feature: brand_id, hidden: true}
  - {group: shop/products@1, feature: price}
  - {group: shop/customer_orders@1, feature: orders_1d}
  - {group: shop/customer_orders@1, feature: spend_1d}
  - {group: shop/brand_orders@1, feature: brand_orders_1d}
  - {group: shop/brand_orders@1, feature: brand_spend_1d}
  - {group: shop/product_sales@1, feature: sales_1d}
  - {group: shop/product_sales@1, feature: revenue_1d}
  - {group: shop/product_sales@1, feature: sales_1m}
on_demand:
  - {name: headroom, expression: "budget - price"}
logging: {sample: 0.2}
---
{kind: project, name: lab, quota: {memory_mib: 8, requests_per_s: 20}}
---
{kind: entity, name: trial, keys: [{name: trial_id, type: Int64}]}
---
{kind: feature_group, project: lab, name: trials, version: 1, entity: trial, features: [{name: notes, type: String}]}
---
kind: feature_view
project: lab
name: trials
version: 1
entities: [trial]
features: [{group: lab/trials@1, feature: notes}]
