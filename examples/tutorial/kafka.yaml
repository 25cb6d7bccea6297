# The source of the last step of docs/tutorial.md.
{kind: source, project: shop, name: checkout, topic: purchases, format: json, group: shop/purchases@1}
