# The access rules of docs/tutorial.md. They replace the open projects of shop.yaml.
kind: project
name: customers
access: {owners: [admin]}
---
kind: project
name: shop
access: {owners: [admin]}
quota: {requests_per_s: 1000, memory_mib: 512}
