x-server: &server
  image: busybox
  command: sh -c 'mkdir -p /data && touch /data/rows && exec httpd -f -h /data'
  stop_grace_period: 0s
  deploy: {update_config: {monitor: 1ms}, placement: {constraints: [node.hostname==w1]}}

services:
  # The image declares /data as a volume.
  db:
    <<: *server
    image: database
    environment: {LEVEL: "${LEVEL:-1}"}
    ports: ["8080:80", "5432:80"]
  stopped:
    <<: *server
    ports: [{target: 80, published: 8081, mode: host}]
    networks: [own]

networks: {own: {}}
