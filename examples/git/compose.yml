# A site that the cluster builds and deploys after each push. Copy this directory into a repository
# that the managers can reach, and run:
#
#     ctl stack deploy --git https://git.example.com/you/news.git --grant domain=news.localhost news
#     curl -k https://news.localhost/
#
# Push a change to web/index.html. It is live after the next poll, or after `ctl stack sync news`.
# Then push a commit that empties the file: the health check fails, and the previous page stays up.
#
#     ctl stack source inspect news
#     ctl stack history news
#     ctl stack source update news --var EDITION=evening    # needs no commit
#
# A commit that changes only a README restarts nothing. Without --grant, the first command lists what the
# commit needs, and asks. To see each result on its commit, and to build on a worker:
#
#     ctl stack source update news --status-token-file status-token.txt --forge gitea
#     ctl stack source update news --build-constraint node.role==worker
#
# A directory with only a Dockerfile needs no compose file:
#
#     ctl stack deploy --git https://git.example.com/you/news.git#:web --domain web.localhost:8000 web
services:
  web:
    build: web
    init: true
    healthcheck:
      test:
        - CMD
        - python3
        - -c
        - import urllib.request as r; assert r.urlopen("http://127.0.0.1:8000").read()
      interval: 5s
      retries: 2
      start_period: 5s
      start_interval: 1s
    deploy:
      replicas: 2
      update_config: {order: start-first}
    x-shoal-ingress:
      host: news.localhost
      port: 8000
      headers: {Edition: "${EDITION:-morning}"}
