services:
  web:
    image: nginx
    restart: sometimes
    security_opt:
      - apparmor:unconfined
    depends_on:
      db:
        condition: ready
    deploy:
      mode: swarm
      endpoint_mode: nearest
      restart_policy:
        condition: maybe
  db:
    image: postgres
    restart: on-failure:many
    volumes:
      - type: npipe
        target: /a
networks:
  default:
    driver: weave
volumes:
  data:
    driver: nfs
