global:
  scrape_interval: 5s

scrape_configs:
  - job_name: nodes
    # Discover all tasks of the service through DNS.
    dns_sd_configs:
      - names: [tasks.node-exporter]
        type: A
        port: 9100
        refresh_interval: 5s
