services:
  web:
    build: .
    init: true
    command: httpd -f -p 80 -h /site
    ports: ["8080:80"]
    volumes: ["./uploads:/site/uploads"]
    depends_on: {db: {condition: service_healthy}}
  db:
    image: postgres
    user: postgres
    restart: always
    environment: {POSTGRES_PASSWORD_FILE: /run/secrets/password}
    secrets: [password]
    volumes: ["data:/var/lib/postgresql"]
    stop_signal: SIGINT
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 5s, start_period: 2m, start_interval: 1s}
    deploy: {placement: {constraints: [node.hostname==m2]}}

volumes:
  data: {name: pgdata}

secrets:
  password: {file: password}
