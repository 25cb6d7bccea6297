kind: entity
name: product
keys: [{name: product_id, type: Int64}]
