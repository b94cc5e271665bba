# A static site served by a hardened nginx: a read-only file system, four capabilities, and limits
# on memory, processes, CPU and logs. In a cluster, the directory is copied to every node. Deploy
# again to publish changes.
#
#     curl http://127.0.0.1:8080/
#     ctl stack deploy -f compose.yml                    # after a change in pages/
#     ctl service logs -f site_web
services:
  web:
    image: nginx
    ports: ["${PORT:-8080}:80"]
    volumes:
      - ./pages:/usr/share/nginx/html:ro
      - ./nginx.conf:/etc/nginx/conf.d/site.conf:ro
    read_only: true
    tmpfs: [/run, /var/lib/nginx]
    cap_drop: [ALL]
    cap_add: [CHOWN, NET_BIND_SERVICE, SETGID, SETUID]
    security_opt: ["no-new-privileges:true"]
    mem_limit: 64m
    pids_limit: 50
    cpus: 0.5
    logging:
      driver: json-file
      options: {max-size: 1m, max-file: "3"}
    # Graceful shutdown: finishes in-flight requests.
    stop_signal: SIGQUIT
    healthcheck:
      test: wget -qO- http://127.0.0.1/
      interval: 5s
    deploy:
      replicas: 2
      update_config: {order: start-first, monitor: 1s}
