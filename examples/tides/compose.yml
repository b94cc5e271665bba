# `ctl stack deploy` builds three images here: a static page, an API server, and a watcher based on
# the server's image. Change a file and deploy again: only the affected service is updated.
#
#     curl http://127.0.0.1:8080/           # high tide table, generated at build time
#     curl http://127.0.0.1:8080/now        # current water level
#     ctl service logs tides_watch          # logs each turn of the tide
#     HARBOUR=Weser ctl stack deploy -f compose.yml
services:
  page:
    build: page
    ports: ["${PORT:-8080}:80"]
    depends_on:
      water: {condition: service_healthy}

  water:
    build:
      context: water
      args: {HARBOUR: "${HARBOUR:-Elbe}"}
    init: true
    healthcheck:
      test: wget -qO- http://127.0.0.1:8000/now
      interval: 2s
      start_period: 30s

  watch:
    build:
      context: watch
      additional_contexts: {water: service:water}
    init: true
