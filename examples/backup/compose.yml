# MariaDB with a password secret and a nightly backup to a separate volume. The password comes from
# .env or the environment at deploy time. Containers read it from a tmpfs file.
#
#     ctl service update --force backup_backup           # back up now
#     ctl exec backup_db ls /backups
#     ctl exec backup_db /restore.sh 20260131T033000.sql
#
# The dumps stay on this host. To survive its loss, set a policy, which covers both volumes:
#
#     ctl backup policy set --help
#     ctl stack backup backup
#     ctl stack restore backup
services:
  db:
    image: mariadb
    user: mysql
    environment:
      MARIADB_ROOT_PASSWORD_FILE: /run/secrets/root-password
      MARIADB_DATABASE: app
    secrets: [root-password]
    volumes:
      - data:/var/lib/mysql
      - backups:/backups:ro
      - ./restore.sh:/restore.sh:ro
    stop_grace_period: 1m
    healthcheck:
      test: mariadb-admin ping --silent
      interval: 2s
      start_period: 1m

  backup:
    image: mariadb
    command: /backup.sh
    environment:
      KEEP_DAYS: ${KEEP_DAYS:-14}
    secrets: [root-password]
    volumes:
      - backups:/backups
      - ./backup.sh:/backup.sh:ro
    # Minute, hour, day of the month, month, day of the week.
    x-shoal-schedule: "${BACKUP_AT:-30 3 * * *}"

secrets:
  root-password:
    environment: MARIADB_ROOT_PASSWORD

volumes:
  data:
  backups:
