# A shop: HAProxy in front of three nginx replicas, with Redis and PostgreSQL on an internal
# network. The stack can be updated while clients are connected.
#
#     curl http://127.0.0.1:8080/                        # load balanced across the replicas
#     VERSION=2 ctl stack deploy -f compose.yml
#     ctl run --rm --network shop_back redis redis-cli -h cache incr visits
#     ctl run --rm --network shop_back -e PGPASSWORD=change-me postgres psql -h db -U postgres -c 'select 1'
services:
  proxy:
    image: haproxy
    user: haproxy
    ports: ["8080:8080"]
    networks: [front]
    configs:
      - source: haproxy
        target: /etc/haproxy.cfg
    # Graceful shutdown: finishes in-flight requests.
    stop_signal: SIGUSR1
    stop_grace_period: 30s
    depends_on:
      web: {condition: service_healthy}
    healthcheck:
      test: ["CMD", "wget", "-qO-", "http://127.0.0.1:8081/health"]
      interval: 2s
      start_period: 30s
    deploy:
      update_config: {order: start-first, monitor: 2s}

  web:
    image: nginx
    networks: [front, back]
    environment:
      VERSION: ${VERSION:-1}
    configs:
      - source: nginx
        target: /etc/nginx/conf.d/shop.conf
    # Graceful shutdown: finishes in-flight requests.
    stop_signal: SIGQUIT
    stop_grace_period: 30s
    depends_on:
      cache: {condition: service_healthy}
      db: {condition: service_healthy}
    healthcheck:
      test: ["CMD", "wget", "-qO-", "http://127.0.0.1/health"]
      interval: 2s
      start_period: 30s
    deploy:
      replicas: 3
      update_config: {order: start-first, monitor: 2s, failure_action: rollback}

  cache:
    image: redis
    user: redis
    networks: [back]
    healthcheck:
      test: ["CMD", "redis-cli", "ping"]
      interval: 2s
      start_period: 30s

  db:
    image: postgres
    user: postgres
    networks: [back]
    environment:
      POSTGRES_PASSWORD_FILE: /run/secrets/password
    secrets: [password]
    volumes: ["data:/var/lib/postgresql"]
    # Fast shutdown: disconnects clients and flushes data to disk.
    stop_signal: SIGINT
    stop_grace_period: 1m
    healthcheck:
      test: ["CMD", "pg_isready", "-q", "-h", "127.0.0.1"]
      interval: 2s
      start_period: 1m

configs:
  haproxy:
    content: |
      defaults
        mode http
        timeout connect 2s
        timeout client 1m
        timeout server 30s
        # Retry failed connections. The virtual IP sends the retry to another replica.
        retries 3
        option redispatch
        retry-on conn-failure empty-response
        # During shutdown, serve one more request on an idle connection before closing it.
        option idle-close-on-response
        # Use one connection per request, so that requests are balanced across replicas.
        option http-server-close
      frontend shop
        bind :8080
        default_backend web
      backend web
        server web web:80
      frontend health
        bind 127.0.0.1:8081
        monitor-uri /health
  nginx:
    template_driver: golang
    content: |
      server {
        listen 80;
        location / { return 200 "$$hostname {{env "VERSION"}}\n"; }
        location /health { access_log off; return 200; }
      }

secrets:
  password: {environment: PASSWORD}

networks:
  front: {}
  back:
    internal: true
    attachable: true

volumes:
  data: {}
