# A Prometheus that scrapes kvcore nodes and Sentinels with "metrics-port 9121". See docs/monitoring.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  # The alert KvcoreDown covers the jobs that have "kvcore" in their names.
  - job_name: kvcore
    static_configs:
      - targets: ["127.0.0.1:9121"]

    # If the nodes have a password:
    # basic_auth:
    #   username: monitor
    #   password_file: /etc/prometheus/kvcore-password

    # If they have a tls-port. The last two lines are for "tls-auth-clients yes".
    # scheme: https
    # tls_config:
    #   ca_file: /etc/prometheus/kvcore-ca.crt
    #   cert_file: /etc/prometheus/kvcore-client.crt
    #   key_file: /etc/prometheus/kvcore-client.key
