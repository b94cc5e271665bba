# Prometheus with an exporter on every node, including nodes that join later. Prometheus listens
# only on loopback, and nginx in the same network namespace adds basic authentication.
#
#     curl -u demo:demo 'http://127.0.0.1:9090/api/v1/query?query=node_load1'
#     printf 'you:%s\n' "$(openssl passwd -apr1)" >users    # then deploy again
services:
  login:
    image: nginx
    ports: ["${PORT:-9090}:80"]
    volumes: ["./nginx.conf:/etc/nginx/conf.d/login.conf:ro"]
    secrets: [users]

  prometheus:
    image: prometheus
    user: nobody
    command: --web.listen-address=127.0.0.1:9090 --storage.tsdb.retention.time=${KEEP:-15d}
    network_mode: service:login
    configs:
      - source: prometheus.yml
        target: /etc/prometheus/prometheus.yml
    volumes: ["data:/prometheus"]

  node-exporter:
    image: node-exporter
    command: --path.rootfs=/host
    # Reported in the node_uname_info metric.
    hostname: "{{.Node.Hostname}}"
    pid: host
    volumes: ["/:/host:ro"]
    deploy:
      mode: global

configs:
  prometheus.yml:
    file: prometheus.yml

secrets:
  users:
    file: users

volumes:
  data:
