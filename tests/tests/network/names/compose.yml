x-busybox: &busybox
  image: busybox
  stop_grace_period: 0s
  command: sleep 1000

services:
  # Listens on its own name, and checks its health through that name.
  api:
    <<: *busybox
    hostname: api-host
    command: sh -c 'exec httpd -f -h /etc -p $$(nslookup -type=a api. | sed -n "s/^Address. //p"):80'
    healthcheck:
      test: timeout 5 wget -qO- http://api/hostname && test ! -e /sick
      interval: 1s
      retries: 1
      start_period: 2m
    ports: ["8080:80"]
    networks:
      default:
        aliases: [api.example.test]
  # Uses port 53 itself.
  dns:
    <<: *busybox
    container_name: pihole
    command: httpd -f -h /etc -p 53
  client:
    <<: *busybox
    links: ["api:backend"]
