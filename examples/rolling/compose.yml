# Zero-downtime updates of four replicas behind nginx. Each new task must be healthy before the old
# task stops. A version that fails to start is rolled back.
#
#     VERSION=2 ctl stack deploy -f compose.yml          # two at a time
#     VERSION=oops ctl stack deploy -f compose.yml       # fails to start; version 2 keeps running
#     ctl service history rolling_web
#     ctl service rollback --to 1 rolling_web            # all at once
#     VERSION=3 ctl stack deploy -f compose.yml --rollback-on-failure --detach
#     ctl stack stop rolling                             # the balancer first; keeps the logs
#     ctl stack start rolling
services:
  balancer:
    image: nginx
    ports: ["${PORT:-8080}:80"]
    volumes: ["./nginx.conf:/etc/nginx/conf.d/rolling.conf:ro"]
    depends_on:
      web: {condition: service_healthy}

  web:
    image: python
    command: python3 /web.py
    environment:
      VERSION: ${VERSION:-1}
    volumes: ["./web.py:/web.py:ro"]
    healthcheck:
      test: wget -qO- http://127.0.0.1:8000/
      interval: 1s
      start_period: 30s
    deploy:
      replicas: 4
      update_config:
        parallelism: 2
        order: start-first
        monitor: 2s
        failure_action: rollback
      rollback_config:
        parallelism: 0
        monitor: 1s
