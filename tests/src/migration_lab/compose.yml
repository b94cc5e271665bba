services:
  db:
    image: postgres
    user: postgres
    restart: always
    environment: {POSTGRES_PASSWORD: db}
    ports: ["5432:5432"]
    volumes: ["data:/var/lib/postgresql"]
    stop_signal: SIGINT
    healthcheck: {test: pg_isready -h /tmp}
  witness:
    image: python
    entrypoint: [python3, /shared/witness.py]
    restart: unless-stopped
    depends_on: [db]
    ports: ["7000:7000/udp"]
    volumes: ["./shared:/shared", /anonymous]
    healthcheck: {test: test -e /dev/shm/ready}
volumes:
  data:
