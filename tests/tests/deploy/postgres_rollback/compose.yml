x-app: &app
  image: python
  init: true
  secrets: [password]
  configs: [server.py, migrate.py]
  environment: {PGHOST: db, PGUSER: postgres, VERSION: "${VERSION}"}
  entrypoint: [sh, -c, 'read PGPASSWORD </run/secrets/password; export PGPASSWORD; exec python3 "$$0"']

services:
  web:
    <<: *app
    command: ${SERVER:-/server.py}
    depends_on: {migrate: {condition: service_completed_successfully}}
    healthcheck:
      test: [CMD, python3, -c, "import socket; socket.create_connection(('127.0.0.1', 8000))"]
      interval: 5s
      start_period: 1m
      start_interval: 1s
    deploy:
      replicas: 2
      update_config: {order: start-first, monitor: 1s}
    x-shoal-ingress: soak.lan:8000
  migrate:
    <<: *app
    command: /migrate.py
    depends_on: {db: {condition: service_healthy}}
  db:
    image: postgres
    user: postgres
    restart: always
    environment: {POSTGRES_PASSWORD: first}
    volumes: ["data:/var/lib/postgresql"]
    stop_signal: SIGINT
    healthcheck: {test: pg_isready -h /tmp, interval: 5s, start_period: 2m, start_interval: 1s}

volumes:
  data:

configs:
  server.py: {file: server.py}
  migrate.py: {file: migrate.py}

secrets:
  password: {file: password}
