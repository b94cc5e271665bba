# Prometheus finds its targets through the Docker API, with a configuration that was written for
# Swarm. It gets a read-only socket, so it needs neither root nor a socket proxy.
#
#     curl 'http://127.0.0.1:9090/api/v1/query?query=up'
#     ctl service scale docker-socket_exporter=3    # a third target appears
services:
  prometheus:
    image: prometheus
    user: nobody
    ports: ["127.0.0.1:${PORT:-9090}:9090"]
    volumes: ["/var/run/docker.sock:/var/run/docker.sock"]
    x-shoal-docker-socket: viewer
    configs:
      - source: prometheus.yml
        target: /etc/prometheus/prometheus.yml
    deploy:
      placement:
        # Only managers answer the Swarm endpoints.
        constraints: [node.role == manager]

  exporter:
    image: node-exporter
    deploy:
      replicas: 2
      labels:
        scrape: "true"

configs:
  prometheus.yml:
    file: prometheus.yml
