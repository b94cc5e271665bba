services:
  db:
    image: db
    x-shoal-fencing: maybe
    x-shoal-fence: true
    x-shoal-shedule: "@daily"
    x-shoal-priority: 3
    deploy:
      x-shoal-schedule: "@daily"
      x-shoal-priorty: 3
      placement:
        x-shoal-max-concurrent: 2
    volumes:
      - type: volume
        source: data
        target: /data
        x-shoal-disposable: true
volumes:
  data:
    x-shoal-disposable: yes
    x-shoal-env: A
x-shoal-strategy: pack
x-shoal-proxy-protocol: true
