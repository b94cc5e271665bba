# PostgreSQL with a nightly dump to S3. Install restic on every node, set BACKUP_REPOSITORY to a
# location such as s3:https://s3.example.com/backups, and create the secrets:
#
#     ctl secret create db-password db-password.txt
#     ctl secret create backup-password backup-password.txt   # keep a copy outside the cluster
#     ctl secret create backup-s3 s3.env       # AWS_ACCESS_KEY_ID=... and AWS_SECRET_ACCESS_KEY=...
#
#     ctl volume backup notes_data             # dump now
#     ctl volume backup notes_data --stop      # or stop the database and save its files
#     ctl volume snapshots notes_data
#     ctl stack restore notes                  # load the latest dump
#     ctl stack clone notes staging --start    # a copy with its own data
#
# If the cluster has a policy ("ctl backup policy set"), the schedule, the retention rules, the
# repository and its two secrets can be omitted.
services:
  db:
    image: postgres
    user: postgres
    restart: always
    environment:
      POSTGRES_PASSWORD_FILE: /run/secrets/db-password
    secrets: [db-password]
    volumes:
      - data:/var/lib/postgresql
    stop_signal: SIGINT
    stop_grace_period: 1m
    healthcheck:
      test: pg_isready -h /tmp
      interval: 2s
      start_period: 1m
      start_interval: 1s

volumes:
  data:
    x-shoal-backup:
      schedule: "${BACKUP_SCHEDULE:-30 3 * * *}"
      keep: {last: 3, daily: 7, weekly: 4}
      repository: ${BACKUP_REPOSITORY:-s3:https://s3.example.com/backups}
      password_secret: backup-password
      credentials_secret: backup-s3
      dump: pg_dumpall -h /tmp
      load: psql -h /tmp

networks:
  default:
    attachable: true

secrets:
  db-password: {external: true}
  backup-password: {external: true}
  backup-s3: {external: true}
