# Prometheus with alert rules. It discovers the agents and the services that opt in, including those
# added later. Prometheus listens only on loopback, and nginx in the same network namespace adds
# basic authentication.
#
# First set metrics-listen = "0.0.0.0:9323" in agent.toml on every node, and restart the agents.
#
#     curl -u demo:demo 'http://127.0.0.1:9090/api/v1/query?query=shoal_service_replicas_running'
#     printf 'you:%s\n' "$(openssl passwd -apr1)" >users    # then deploy again
services:
  login:
    image: nginx
    ports: ["${PORT:-9090}:80"]
    volumes: ["./nginx.conf:/etc/nginx/conf.d/login.conf:ro"]
    secrets: [users]
    # Managers serve the lists of targets.
    extra_hosts: ["manager:host-gateway"]
    deploy:
      placement:
        constraints: [node.role == manager]

  prometheus:
    image: prometheus
    user: nobody
    command: --web.listen-address=127.0.0.1:9090 --storage.tsdb.retention.time=${KEEP:-15d}
    network_mode: service:login
    configs:
      - source: prometheus.yml
        target: /etc/prometheus/prometheus.yml
      - source: alerts.yml
        target: /etc/prometheus/alerts.yml
    volumes: ["data:/prometheus"]

  # A service that opts in. The agents already report basic host metrics; this adds details.
  node-exporter:
    image: node-exporter
    command: --path.rootfs=/host
    # Reported in the node_uname_info metric.
    hostname: "{{.Node.Hostname}}"
    pid: host
    volumes: ["/:/host:ro"]
    deploy:
      mode: global
      labels:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9100"

# Other stacks join this network as an external network.
networks:
  default:
    name: monitoring

configs:
  prometheus.yml:
    file: prometheus.yml
  alerts.yml:
    file: alerts.yml

secrets:
  users:
    file: users

volumes:
  data:
