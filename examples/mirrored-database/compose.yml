# PostgreSQL on a mirrored volume (experimental). With three managers, encryption and DRBD on two
# nodes, the database survives the loss of its node without losing a commit. On a smaller cluster,
# the same file runs unprotected and says so. See docs/guides/mirrored-volumes.md.
#
#     ctl volume ls --all-nodes          # wait for "protected"
#     ctl exec mirrored_db psql -h /tmp -c 'create table kept as select now()'
#     ctl volume move mirrored_data --to STANDBY    # or cut the primary's power
#     ctl exec mirrored_db psql -h /tmp -c 'table kept'
name: mirrored

services:
  db:
    image: postgres
    user: postgres
    restart: always
    environment:
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:-change-me}
    volumes:
      - data:/var/lib/postgresql
    stop_signal: SIGINT
    stop_grace_period: 1m
    healthcheck:
      test: pg_isready -q -h 127.0.0.1
      interval: 2s
      # After a failover, PostgreSQL first replays its write-ahead log.
      start_period: 5m
      start_interval: 1s

volumes:
  data:
    x-shoal-mirror: ${DATA_SIZE:-2g}
