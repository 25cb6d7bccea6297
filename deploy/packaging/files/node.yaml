# A node's configuration: copy it to /etc/stoa/node.yaml, and change what is yours. The page "Running a cluster" has all fields.
# `cluster` and `root` are the same on all nodes.
cluster: {name: shop, id: "00000000000000000000000000000017"}   # the id: 32 hexadecimal digits of your choice
node: 1
zone: a
listen: 10.0.1.1:7001
data_dir: /var/lib/stoa
tls: {dir: /etc/stoa/certs}   # ca.pem, node-1.pem, node-1.key
root:
  - {node: 1, zone: a, addr: "10.0.1.1:7001"}
  - {node: 2, zone: b, addr: "10.0.2.1:7001"}
  - {node: 3, zone: c, addr: "10.0.3.1:7001"}
