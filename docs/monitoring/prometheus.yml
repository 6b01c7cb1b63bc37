# Which nodes and agents Prometheus queries, and the alert rules. Put your own addresses in.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  # The API of each node. A node answers only to loopback and to the names in its option allowed_hosts.
  # The API of ledgerd serve has the metrics of all its chains, agents and settlement, and requires a token:
  #   authorization: {credentials_file: /etc/prometheus/ledgerd.token}
  - job_name: ledgerd
    static_configs:
      - targets:
          - 127.0.0.1:8080
  # Agents beside the proxies, if there are any.
  - job_name: ledger-agent
    static_configs:
      - targets:
          - 127.0.0.1:8090
  # ledger-settle run, where it was started with --metrics.
  - job_name: ledger-settle
    static_configs:
      - targets:
          - 127.0.0.1:8091
