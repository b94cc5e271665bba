# PostgreSQL with read replicas. Each new replica takes a base backup of the primary and then
# streams its changes.
#
#     ctl exec replicas_primary psql -h 127.0.0.1 -c 'create table towns (name text)'
#     ctl service scale replicas_replica=3
#     ctl exec replicas_primary psql -h replica -c 'select * from towns'
services:
  primary:
    image: postgres
    user: postgres
    # Keep WAL so that a disconnected replica can catch up.
    command: postgres -c wal_keep_size=256MB
    environment: &client
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:-change-me}
      PGPASSWORD: ${POSTGRES_PASSWORD:-change-me}
    volumes: ["data:/var/lib/postgresql"]
    stop_signal: SIGINT
    stop_grace_period: 1m
    healthcheck: &check
      test: pg_isready -q -h 127.0.0.1
      interval: 2s
      start_period: 5m

  replica:
    image: postgres
    user: postgres
    command: sh /replica.sh
    environment: *client
    configs: [replica.sh]
    # Each replica gets its own anonymous volume. It is disposable, so a replica that was removed
    # returns with a new base backup. Its old data could be too old to catch up.
    volumes:
      - {type: volume, target: /var/lib/postgresql, x-shoal-disposable: true}
    stop_signal: SIGINT
    healthcheck: *check
    depends_on:
      primary: {condition: service_healthy}
    deploy:
      replicas: ${REPLICAS:-2}
      placement:
        x-shoal-anti-affinity: [{service: primary, preferred: true}]

configs:
  replica.sh:
    content: |
      set -e
      cd /var/lib/postgresql
      if ! [ -e data ]; then
          rm -rf copy
          pg_basebackup -h primary -D copy --write-recovery-conf
          mv copy data
      fi
      exec /start

volumes:
  data:
