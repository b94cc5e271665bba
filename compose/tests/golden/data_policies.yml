services:
  web:
    image: nginx
    volumes:
      - cache:/cache
      - data:/data:ro
      - type: volume
        source: cache
        target: /other
      - /anonymous
      - {type: bind, source: /mnt/nfs, target: /media, x-shoal-shared: true}
volumes:
  cache:
    x-shoal-disposable: true
  data:
    x-shoal-replicas: separate
