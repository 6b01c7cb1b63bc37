# Scrape targets and alert rules. Replace the example addresses with your own.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  # The API of each node. A node accepts only loopback addresses and the host names in its allowed_hosts option.
  # The API of ledgerd serve exposes the metrics of all its chains, agents and settlement.
  # The alert on price differences needs amounts, which only a token with the role settle-read gets.
  - job_name: ledgerd
    # From: ledgerctl token new prometheus --role read. With TLS, add scheme: https and tls_config: {ca_file: api.pem}.
    authorization:
      credentials: lt_CHANGE_ME
    static_configs:
      - targets:
          - 127.0.0.1:8080
  # Separate agents, if any.
  - job_name: ledger-agent
    static_configs:
      - targets:
          - 127.0.0.1:8090
  # ledger-settle run, if it was started with --metrics.
  - job_name: ledger-settle
    static_configs:
      - targets:
          - 127.0.0.1:8091
