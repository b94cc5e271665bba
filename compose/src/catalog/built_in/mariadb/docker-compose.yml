services:
  mariadb:
    image: mariadb:11.4
    environment:
      MARIADB_DATABASE: ${MARIADB_DATABASE}
      MARIADB_USER: ${MARIADB_USER}
      MARIADB_PASSWORD: ${MARIADB_PASSWORD:?}
      MARIADB_ROOT_PASSWORD: ${MARIADB_ROOT_PASSWORD:?}
    volumes:
      - data:/var/lib/mysql
    stop_grace_period: 1m
    healthcheck:
      # The image's healthcheck.sh keeps a password in the data directory, which a loaded dump outdates.
      test: MYSQL_PWD=$$MARIADB_ROOT_PASSWORD mariadb -h 127.0.0.1 -u root -e 'SELECT 1'
      interval: 10s
      start_period: 5m
      start_interval: 1s

volumes:
  data:
    x-shoal-backup:
      dump: >-
        sh -c 'MYSQL_PWD=$$MARIADB_ROOT_PASSWORD exec mariadb-dump -u root
        --all-databases --single-transaction --routines --events'
      load: sh -c 'MYSQL_PWD=$$MARIADB_ROOT_PASSWORD exec mariadb -u root'
