# Scrapes the three nodes of the compose file and evaluates the rules in alerts.yml.
#
# Nodes with TLS and tokens (docs/operations/security.md) are scraped by a job that has three settings more:
#   scheme: https
#   tls_config: {ca_file: /etc/prometheus/ca.pem}
#   authorization: {credentials_file: /etc/prometheus/metrics-token}
global:
  scrape_interval: 5s
  evaluation_interval: 5s
rule_files: [alerts.yml]
scrape_configs:
  - job_name: quorate
    static_configs:
      - targets: ["node-1:7070", "node-2:7070", "node-3:7070"]
