services:
  gateway:
    image: router
    cap_add: [NET_ADMIN]
    sysctls: {net.ipv4.ip_forward: 1}
    networks:
      default:
      remote: {ipv4_address: 10.78.0.20}
    command: sh -c 'nft -f /rules && exec sleep 1000'
    configs: [{source: rules, target: /rules}]
    stop_grace_period: 0s
  app:
    image: nginx
    cap_add: [NET_ADMIN]
    depends_on: [gateway]
    command:
      - sh
      - -ec
      - |
        until address=$$(nslookup -type=a gateway. | sed -n 's/^Address: //p' | grep .); do sleep 1; done
        ip route replace default via $$address
        exec nginx -g 'daemon off;'
    configs: [{source: app, target: /etc/nginx/conf.d/site.conf}]
    healthcheck: {test: pidof nginx, interval: 1s, retries: 60}
  origin:
    image: nginx
    networks:
      remote: {ipv4_address: 10.78.0.30}
    configs: [{source: origin, target: /etc/nginx/conf.d/site.conf}]
networks:
  remote:
    ipam: {config: [{subnet: 10.78.0.0/24}]}
configs:
  rules:
    content: |
      table ip gateway {
        chain forward { type filter hook forward priority 0; }
        chain postrouting { type nat hook postrouting priority 100; fib saddr type != local masquerade; }
        chain output { type filter hook output priority 0; icmp type redirect drop; }
      }
  app:
    content: |
      server { location / { proxy_pass http://10.78.0.30; } }
  origin:
    content: |
      server { return 200 $$remote_addr; }
