# The catalog of the demo: what a shop knows about its households and products, and the one view that ranks products.
# The files under examples/demo/data fill the groups; examples/demo/data/SOURCE.md has the exact rule of every column.

kind: project
name: shop
---
kind: project
name: customers
---
kind: entity
name: household
keys: [{name: household_id, type: Int64}]
---
kind: entity
name: product
keys: [{name: product_id, type: Int64}]
---
# Partitioned by product alone, so that a product's rows of all stores lie together.
kind: entity
name: product_store
keys: [{name: product_id, type: Int64}, {name: store_id, type: Int64}]
partition_by: [product_id]
---
kind: feature_group
project: customers
name: household_profile
version: 1
description: Demographics of a household. Two in three households have none.
entity: household
event_time: event_time
features:
  - {name: age, type: String, description: "Age range, such as 45-54"}
  - {name: income, type: String, description: "Range of the yearly income, such as 50-74K"}
  - {name: home_ownership, type: String, description: "Homeowner, Renter, Probable Homeowner or Probable Renter"}
  - {name: marital_status, type: String, description: "Married or Unmarried"}
  - {name: household_size, type: String, description: "1 to 4, or 5+"}
  - {name: household_comp, type: String, description: "Composition, such as 2 Adults No Kids"}
  - {name: kids_count, type: String, description: "0 to 2, or 3+"}
---
kind: feature_group
project: shop
name: household_activity
version: 1
description: What a household bought of late, and where it spends.
entity: household
event_time: event_time
features:
  - {name: spend_7d, type: Float32, description: "Dollars spent in 7 days"}
  - {name: spend_28d, type: Float32, description: "Dollars spent in 28 days"}
  - {name: spend_84d, type: Float32, description: "Dollars spent in 84 days"}
  - {name: baskets_28d, type: Int32, description: "Baskets in 28 days"}
  - {name: baskets_84d, type: Int32, description: "Baskets in 84 days"}
  - {name: items_28d, type: Int32, description: "Units bought in 28 days"}
  - {name: distinct_products_28d, type: Int32, description: "Different products bought in 28 days"}
  - {name: mean_basket_28d, type: Float32, description: "Dollars per basket; null without a basket"}
  - {name: discount_share_28d, type: Float32, description: "Discount as a share of shelf value, 0 to 1"}
  - {name: private_share_28d, type: Float32, description: "Share of spend on the shop's own brand, 0 to 1"}
  - {name: coupons_used_28d, type: Int32, description: "Campaign coupons redeemed in 28 days"}
  - {name: days_since_visit, type: Int16, description: "Full days since the last visit"}
  - {name: usual_store_id, type: Int64, description: "Store of most baskets in the year"}
  - {name: top_department, type: String, description: "Department of largest spend in the year"}
  - name: department_share
    type: "FixedArray<Float32, 16>"
    description: >-
      Share of the year's spend by department: GROCERY, DRUG GM, FUEL, PRODUCE, MEAT, MEAT-PCKGD, DELI, MISCELLANEOUS,
      PASTRY, NUTRITION, SEAFOOD-PCKGD, FLORAL, COSMETICS, SALAD BAR, SEAFOOD, other
---
kind: feature_group
project: shop
name: product_catalog
version: 1
description: What a product is.
entity: product
event_time: none
features:
  - {name: manufacturer_id, type: Int64, description: "Number of the maker"}
  - {name: department, type: String, description: "Department, such as GROCERY"}
  - {name: brand, type: String, description: "National or Private"}
  - {name: product_category, type: String, description: "Category within the department"}
  - {name: product_type, type: String, description: "Type within the category"}
  - {name: package_size, type: String, description: "Size on the package, such as 14 OZ; often null"}
---
kind: feature_group
project: shop
name: product_activity
version: 1
description: How a product sells.
entity: product
event_time: event_time
features:
  - {name: units_7d, type: Int32, description: "Units sold in 7 days"}
  - {name: units_28d, type: Int32, description: "Units sold in 28 days"}
  - {name: units_84d, type: Int32, description: "Units sold in 84 days"}
  - {name: revenue_7d, type: Float32, description: "Dollars in 7 days"}
  - {name: revenue_28d, type: Float32, description: "Dollars in 28 days"}
  - {name: mean_price_28d, type: Float32, description: "Dollars per unit in 28 days; null without a sale"}
  - {name: last_price, type: Float32, description: "Dollars per unit at the last sale"}
  - {name: discount_rate_28d, type: Float32, description: "Discount as a share of shelf value, 0 to 1"}
  - {name: buyers_28d, type: Int32, description: "Different households that bought it in 28 days"}
  - {name: baskets_28d, type: Int32, description: "Baskets that held it in 28 days"}
  - {name: stores_28d, type: Int32, description: "Stores that sold it in 28 days"}
---
kind: feature_group
project: shop
name: product_store_promo
version: 1
description: Where a store shows a product this week.
entity: product_store
event_time: event_time
features:
  - {name: display_location, type: String, description: "Place in the store, one character; 0 is not on display"}
  - {name: mailer_location, type: String, description: "Place in the mailer, one character; 0 is not in the mailer"}
---
# The shop may read two of the seven features the customers' team owns, and no others.
kind: grant
project: customers
group: household_profile@1
features: [age, income]
to: shop
---
# One household and its candidate products in one store: 36 values a row.
kind: feature_view
project: shop
name: rank_products
version: 1
entities: [household, product_store]
features:
  - {group: customers/household_profile@1, feature: age, as: household_age}
  - {group: customers/household_profile@1, feature: income, as: household_income}
  - {group: shop/household_activity@1, feature: spend_7d, as: household_spend_7d}
  - {group: shop/household_activity@1, feature: spend_28d, as: household_spend_28d}
  - {group: shop/household_activity@1, feature: spend_84d, as: household_spend_84d}
  - {group: shop/household_activity@1, feature: baskets_28d, as: household_baskets_28d}
  - {group: shop/household_activity@1, feature: baskets_84d, as: household_baskets_84d}
  - {group: shop/household_activity@1, feature: items_28d, as: household_items_28d}
  - {group: shop/household_activity@1, feature: distinct_products_28d, as: household_distinct_products_28d}
  - {group: shop/household_activity@1, feature: mean_basket_28d, as: household_mean_basket_28d}
  - {group: shop/household_activity@1, feature: discount_share_28d, as: household_discount_share_28d}
  - {group: shop/household_activity@1, feature: private_share_28d, as: household_private_share_28d}
  - {group: shop/household_activity@1, feature: coupons_used_28d, as: household_coupons_used_28d}
  - {group: shop/household_activity@1, feature: days_since_visit, as: household_days_since_visit}
  - {group: shop/household_activity@1, feature: usual_store_id, as: household_usual_store_id}
  - {group: shop/household_activity@1, feature: top_department, as: household_top_department}
  - {group: shop/household_activity@1, feature: department_share, as: household_department_share}
  - {group: shop/product_catalog@1, feature: manufacturer_id}
  - {group: shop/product_catalog@1, feature: department}
  - {group: shop/product_catalog@1, feature: brand}
  - {group: shop/product_catalog@1, feature: product_category}
  - {group: shop/product_catalog@1, feature: product_type}
  - {group: shop/product_catalog@1, feature: package_size}
  - {group: shop/product_activity@1, feature: units_7d, as: product_units_7d}
  - {group: shop/product_activity@1, feature: units_28d, as: product_units_28d}
  - {group: shop/product_activity@1, feature: units_84d, as: product_units_84d}
  - {group: shop/product_activity@1, feature: revenue_7d, as: product_revenue_7d}
  - {group: shop/product_activity@1, feature: revenue_28d, as: product_revenue_28d}
  - {group: shop/product_activity@1, feature: mean_price_28d, as: product_mean_price_28d}
  - {group: shop/product_activity@1, feature: last_price, as: product_last_price}
  - {group: shop/product_activity@1, feature: discount_rate_28d, as: product_discount_rate_28d}
  - {group: shop/product_activity@1, feature: buyers_28d, as: product_buyers_28d}
  - {group: shop/product_activity@1, feature: baskets_28d, as: product_baskets_28d}
  - {group: shop/product_activity@1, feature: stores_28d, as: product_stores_28d}
  - {group: shop/product_store_promo@1, feature: display_location}
  - {group: shop/product_store_promo@1, feature: mailer_location}
