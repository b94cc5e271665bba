# A guestbook with nginx, a Python application and PostgreSQL. The application starts after a
# migration job has created its table. A job that succeeded does not run again. Only the application
# can reach the database.
#
#     curl -d 'Greetings from the sea' http://127.0.0.1:8080/
#     curl http://127.0.0.1:8080/
#
# While the migration runs, another deploy, a backup or a move of the database waits for it. To see
# what is running and what waits, or to end an operation:
#
#     ctl operation ls guestbook
#     ctl operation cancel ID
services:
  proxy:
    image: nginx
    ports: ["${PORT:-8080}:80"]
    volumes: ["./nginx.conf:/etc/nginx/conf.d/guestbook.conf:ro"]
    networks: [front]
    depends_on:
      app: {condition: service_healthy}

  app:
    image: python
    command: python3 /app/guestbook.py
    init: true
    volumes: ["./app:/app:ro"]
    environment: &client
      PGHOST: db
      PGUSER: postgres
      PGPASSWORD: ${POSTGRES_PASSWORD:-change-me}
    networks: [front, back]
    depends_on:
      migrate: {condition: service_completed_successfully}
    healthcheck:
      x-shoal-http: 8000/health
      interval: 2s
      start_period: 30s

  migrate:
    image: postgres
    command: psql -v ON_ERROR_STOP=1 -f /tables.sql
    environment: *client
    configs: [tables.sql]
    networks: [back]
    depends_on:
      db: {condition: service_healthy}

  db:
    image: postgres
    user: postgres
    environment:
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:-change-me}
    volumes: ["data:/var/lib/postgresql"]
    networks: [back]
    # Fast shutdown: disconnects clients and flushes data to disk.
    stop_signal: SIGINT
    stop_grace_period: 1m
    healthcheck:
      test: pg_isready -q -h 127.0.0.1
      interval: 2s
      start_period: 1m

# Changing the content creates a new config version, which runs the job again.
configs:
  tables.sql:
    file: tables.sql

networks:
  front:
  back:
    internal: true

volumes:
  data:
