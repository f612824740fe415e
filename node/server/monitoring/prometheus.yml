# An example for one company. See docs/operations/monitor.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

alerting:
  alertmanagers:
    - static_configs:
        - targets: ["127.0.0.1:9093"]

scrape_configs:
  - job_name: quorate
    static_configs:
      # The health listener of each of your nodes, and your company's short name.
      - targets: ["127.0.0.1:7103"]
        labels: {company: example}

  # For a sign-in service, with the address in its setting `metrics`:
  # - job_name: quorate-sign-in
  #   static_configs:
  #     - targets: ["127.0.0.1:7461"]
  #       labels: {company: example}

  # For `quorate audit watch --metrics-listen 127.0.0.1:9464`:
  # - job_name: quorate-audit
  #   static_configs:
  #     - targets: ["127.0.0.1:9464"]
