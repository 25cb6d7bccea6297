# An example for three nodes with `http: {listen: 0.0.0.0:8443}`. Paths are relative to this file.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  # The alert rules select nodes by this job name.
  - job_name: stoa
    scheme: https
    tls_config:
      ca_file: ca.pem
      # Every node certificate includes this name.
      server_name: node.stoa.internal
    # Use an API key of a project without feature groups. To see closed projects, list it in http.metrics_readers.
    authorization: {credentials_file: stoa.key}
    static_configs:
      - targets: ["10.0.1.1:8443", "10.0.2.1:8443", "10.0.3.1:8443"]
