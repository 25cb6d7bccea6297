# Sample node configuration. Copy it to /etc/stoa/node.yaml and edit it for your cluster.
# See the "Configuration reference" (docs/reference/configuration.md) for all settings.
# `cluster` and `root` must be the same on all nodes.
cluster: {name: shop, id: "00000000000000000000000000000017"}   # id: 32 hexadecimal digits of your choice
node: 1
zone: a
listen: 10.0.1.1:7001
data_dir: /var/lib/stoa
tls: {dir: /etc/stoa/certs}   # ca.pem, node-1.pem, node-1.key
root:
  - {node: 1, zone: a, addr: "10.0.1.1:7001"}
  - {node: 2, zone: b, addr: "10.0.2.1:7001"}
  - {node: 3, zone: c, addr: "10.0.3.1:7001"}
