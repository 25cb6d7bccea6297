image:
  repository: registry.example.com/stoa
  # Update this together with vendor/stoa.
  tag: 0.1.0

zones:
  - {name: a, nodeSelector: {topology.kubernetes.io/zone: eu-north-1a}}
  - {name: b, nodeSelector: {topology.kubernetes.io/zone: eu-north-1b}}
  - {name: c, nodeSelector: {topology.kubernetes.io/zone: eu-north-1c}}

minNodes: 1
maxNodes: 6

tls:
  # `git` applies the definitions. The others have roles in definitions/shop.yaml.
  clients: [git, loader, ranker]

config:
  capacity: {read_p99_ms: 5}
