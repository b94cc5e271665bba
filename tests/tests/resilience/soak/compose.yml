services:
  web:
    build: .
    init: true
    secrets: [key]
    environment: {PGHOST: db, PGUSER: postgres, PGPASSWORD: soak}
    depends_on: {db: {condition: service_healthy}}
    healthcheck:
      test: [CMD, wget, -qO-, "127.0.0.1:8000"]
      interval: 3s
      retries: 2
      start_period: 8s
      start_interval: 500ms
    deploy:
      update_config: {order: start-first, monitor: 1s}
    # Held requests would hide a moment without a healthy task.
    x-shoal-ingress: {host: soak.lan, port: 8000, hold_timeout: 0s}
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
    x-shoal-backup: BACKUP_METHOD

secrets:
  key: {file: key}
