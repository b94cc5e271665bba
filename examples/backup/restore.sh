#!/bin/sh
# Restores the database from the given dump.
MYSQL_PWD=$(cat /run/secrets/root-password) mariadb -u root app <"/backups/$1"
