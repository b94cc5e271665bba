#!/bin/sh
# Dumps the database to a timestamped file and deletes old dumps.
set -e
cd /backups
name=$(date -u +%Y%m%dT%H%M%S).sql
MYSQL_PWD=$(cat /run/secrets/root-password) mariadb-dump -h db -u root --single-transaction app >"$name.part"
mv "$name.part" "$name"
find . -name '*.sql*' -mtime "+$KEEP_DAYS" -exec rm {} +
echo "wrote $name"
