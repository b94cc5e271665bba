# A service that follows its tag in the built-in registry. On a manager, in this directory:
#
#     publish() { ctl build --build-arg VERSION=$1 -t cluster/news:stable web && ctl push cluster/news:stable; }
#     publish 1 && ctl stack deploy -f compose.yml
#     publish 2                    # curl http://127.0.0.1:8080/ soon shows version 2
#     publish oops                 # fails its health check, and is rolled back once
#     ctl image updates ls
#     ctl stack history image-updates
services:
  web:
    image: cluster/news:stable
    x-shoal-image-update:
      mode: auto
      interval: 10s
    init: true
    ports: ["${PORT:-8080}:8000"]
    healthcheck:
      test: wget -qO- http://127.0.0.1:8000/ | grep 'version [0-9]'
      interval: 2s
      start_period: 10s
    deploy:
      replicas: 2
      update_config:
        order: start-first
