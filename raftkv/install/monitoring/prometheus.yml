# A configuration of Prometheus for the cluster of docs/production.md. Install it beside rules.yml.
global:
  scrape_interval: 10s
  evaluation_interval: 10s
rule_files: [rules.yml]
scrape_configs:
  - job_name: raftkv
    static_configs:
      - targets: [10.0.0.1:2381, 10.0.0.2:2381, 10.0.0.3:2381]
alerting:
  alertmanagers:
    - static_configs:
        - targets: [localhost:9093]
