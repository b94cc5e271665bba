# Two services under one host name, served over HTTPS on every node.
#
#     ctl ingress ca >ca.pem
#     curl --cacert ca.pem https://shop.localhost/
#     curl --cacert ca.pem https://shop.localhost/api/orders
#     ctl ingress ls
#
# A name under .localhost gets its certificate from the cluster's own CA. A public name whose DNS
# record points to a node gets one from Let's Encrypt:
#
#     DOMAIN=shop.example.com ctl stack deploy -f compose.yml
services:
  web:
    image: python
    command: python3 /app.py web
    volumes: ["./app.py:/app.py:ro"]
    init: true
    deploy:
      replicas: 2
    x-shoal-ingress: ${DOMAIN:-shop.localhost}:8000

  api:
    image: python
    command: python3 /app.py api
    volumes: ["./app.py:/app.py:ro"]
    init: true
    x-shoal-ingress:
      - host: ${DOMAIN:-shop.localhost}
        path: /api
        port: 8000
        strip_prefix: true
        compress: true
        rate_limit: 100/s
        max_body: 1m
        headers: {Cache-Control: no-store}
