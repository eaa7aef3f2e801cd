# Prometheus for a cluster with TLS: docs/operations/cluster.md tells how the files beside it are made.
global: {scrape_interval: 15s}
rule_files: [alerts.yaml]
scrape_configs:
  - job_name: proffer
    scheme: https
    tls_config: {ca_file: certs/ca.pem}
    authorization: {credentials_file: prometheus.key}
    static_configs:
      - targets: ["localhost:7070", "localhost:7071", "localhost:7072"]
