# The stack in the stored data directories. Its image has no programs, to keep the archives small.
services:
  db:
    image: stored:1
    entrypoint: [/busybox, sleep, "100000"]
    stop_grace_period: 0s
    environment: {GREETING: hello}
    volumes: ["/bin/busybox:/busybox:ro", "data:/data"]
    secrets: [password]
    configs: [settings]
    ports: ["8080:80"]
    x-shoal-ingress: {host: stored.lan, port: 80, tls: none}
    healthcheck: {disable: true}
    deploy:
      restart_policy: {condition: any, delay: 0s}
      update_config: {monitor: 1ms}
  # Since protocol version 11.
  checked:
    image: stored:1
    entrypoint: [/busybox]
    healthcheck: {x-shoal-http: 80/ready}
    deploy: {replicas: 0}
volumes: {data: {}}
secrets: {password: {file: password}}
configs: {settings: {file: settings}}
