# An example for three nodes with `http: {listen: 0.0.0.0:8443}`. Paths are relative to this file.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  # The alerts know the nodes by this name.
  - job_name: stoa
    scheme: https
    tls_config:
      ca_file: ca.pem
      # The name that every node's certificate has.
      server_name: node.stoa.internal
    # The key of any project will do: take one that has no groups.
    authorization: {credentials_file: stoa.key}
    static_configs:
      - targets: ["10.0.1.1:8443", "10.0.2.1:8443", "10.0.3.1:8443"]
