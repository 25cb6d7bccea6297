image:
  repository: registry.example.com/stoa
  # Update this together with vendor/stoa.
  tag: 0.1.0

minNodes: 1
maxNodes: 6

tls:
  # `git` applies the definitions. The others have roles in definitions/shop.yaml.
  clients: [git, loader, ranker]

config:
  capacity: {read_p99_ms: 5}
