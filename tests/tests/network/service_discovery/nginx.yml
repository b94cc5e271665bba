services:
  proxy:
    image: nginx
    ports: ["8080:80"]
    configs: [{source: proxy, target: /etc/nginx/conf.d/default.conf}]
  shop: &upstream
    image: nginx
    depends_on: [proxy]
    configs: [{source: upstream, target: /etc/nginx/conf.d/default.conf}]
  blog: *upstream

configs:
  proxy:
    content: |
      server {
        resolver 127.0.0.11 valid=1s;
        proxy_set_header X-Real-IP 203.0.113.1;
        location ~ ^/(.+) { proxy_pass http://$$1/; }
      }
  # Admits only the address that the proxy's name resolves to.
  upstream:
    content: |
      server {
        set_real_ip_from proxy;
        if ($$remote_addr != 203.0.113.1) { return 403; }
        return 200 $$host;
      }
