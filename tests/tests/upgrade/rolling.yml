services:
  web:
    <<: *app
    ports: ["8080:8000"]
    deploy: {replicas: 5}
    x-shoal-ingress: {host: shop.lan, port: 8000}
  # Resolves and calls `web` from every node, and exits at the first failure.
  client:
    image: busybox
    command:
      - sh
      - -c
      - |
        get() { timeout 20 wget -q -O /dev/null http://web:8000/; }
        until [ -e /start ]; do sleep 0.2; done
        while get; do echo ok; sleep 0.5; done
    stop_grace_period: 0s
    deploy: {mode: global}
