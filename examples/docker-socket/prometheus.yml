scrape_configs:
  - job_name: tasks
    scrape_interval: 5s
    dockerswarm_sd_configs:
      - host: unix:///var/run/docker.sock
        role: tasks
        port: 9100
        refresh_interval: 5s
        filters:
          - {name: desired-state, values: [running]}
    relabel_configs:
      - source_labels: [__meta_dockerswarm_service_label_scrape]
        regex: "true"
        action: keep
      - source_labels: [__meta_dockerswarm_service_name]
        target_label: service
