# A stack for client.py to deploy. See docs/guides/api.md.
name: clock
services:
  tick:
    image: busybox
    command: sh -c "while date; do sleep 10; done"
    init: true
    deploy:
      replicas: 2
