# The application of the benchmark cluster/application. Shoal merges compose.override.yaml over this
# file, and Docker Swarm merges swarm.yaml. Host-mode ports and dnsrr work in Swarm without IPVS.
x-health: &health
  interval: 10s
  start_period: 2m
  start_interval: 1s

services:
  db:
    image: ${REGISTRY:-192.0.2.14:5998}/postgres
    environment: {POSTGRES_PASSWORD: benchmark}
    volumes: [data:/var/lib/postgresql]
    user: postgres
    healthcheck:
      <<: *health
      test: [CMD, pg_isready, -h, 127.0.0.1]
    deploy:
      endpoint_mode: dnsrr
      placement: {constraints: [node.labels.database == true]}
  migrate:
    command: python3 -m django migrate
    deploy: {endpoint_mode: dnsrr}
  web:
    ports: [{target: 8000, published: 8000, mode: host}]
    healthcheck:
      <<: *health
      test: [CMD, wget, -qO, /dev/null, "http://127.0.0.1:8000/"]
    deploy: {endpoint_mode: dnsrr, replicas: 3}

volumes:
  data:
