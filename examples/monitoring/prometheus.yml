global:
  scrape_interval: 5s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  # The agents: nodes, containers and the cluster. "manager" is the host that runs Prometheus.
  - job_name: shoal
    http_sd_configs:
      - url: http://manager:9323/discovery/nodes
        refresh_interval: 5s

  # Your services: those that have the label prometheus.io/scrape and join the network "monitoring".
  - job_name: tasks
    http_sd_configs:
      - url: http://manager:9323/discovery/tasks?network=monitoring
        refresh_interval: 5s
