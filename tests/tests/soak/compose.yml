services:
  web:
    image: python
    command: python3 /server.py
    init: true
    configs: [server.py]
    environment: {PGHOST: db, PGUSER: postgres, PGPASSWORD: soak, VERSION: "${VERSION}"}
    deploy:
      replicas: 3
      update_config: {order: start-first, monitor: 1s}
    x-shoal-ingress: soak.lan:8000
  db:
    image: postgres
    user: postgres
    restart: always
    environment: {POSTGRES_PASSWORD: soak}
    volumes: ["data:/var/lib/postgresql"]
    stop_signal: SIGINT
    stop_grace_period: 1m
    healthcheck: {test: pg_isready -h /tmp, interval: 5s, start_period: 2m, start_interval: 1s}

volumes:
  data:
    x-shoal-backup:
      repository: ${REPOSITORY}
      password_secret: backup-password
      keep: {last: 2}
      dump: pg_dump -h /tmp --data-only

configs:
  server.py: {file: server.py}

secrets:
  backup-password: {external: true}
