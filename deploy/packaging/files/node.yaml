# Sample node configuration. Copy it to /etc/stoa/node.yaml and edit it for your cluster.
# See the "Configuration reference" (docs/reference/configuration.md) for all settings.
# `cluster` must be the same on all nodes. Values can use environment variables, as in `node: ${NODE_ID}`.
cluster: {name: shop, id: "00000000000000000000000000000017"}   # id: 32 hexadecimal digits of your choice
node: 1
zone: a
listen: 10.0.1.1:7001
data_dir: /var/lib/stoa
tls: {dir: /etc/stoa/certs}   # ca.pem, node-1.pem, node-1.key
# The three nodes that form the cluster. Afterwards they are only seeds: a new node needs one of them to be running.
root:
  - {node: 1, zone: a, addr: "10.0.1.1:7001"}
  - {node: 2, zone: b, addr: "10.0.2.1:7001"}
  - {node: 3, zone: c, addr: "10.0.3.1:7001"}
# The HTTP port serves the API, metrics, health checks and the console.
# http: {listen: 0.0.0.0:8443}
# Empty nodes wait for `stoa init` or `stoa restore`, so that they never form a second cluster.
bootstrap: {nodes: 0}
