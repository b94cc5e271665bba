services:
  web:
    image: nginx
    network_mode: bridge
    volumes: ["data:/data:roz"]
    environment: [A=$ONE, B=$TWO, C=$ONE]
    expose: ["80:80"]
    credential_spec: {file: spec.json}
    isolation: process
    mem_swappiness: -1
    userns_mode: keep-id
    pull_policy: build
    logging: {options: {cache-disabled: "true"}}
  agent:
    image: nginx
    volumes: ["data:/data:roz"]
    networks: {back: {driver_opts: {colour: red}}}
    ports: [{target: 80, published: 80, mode: host}]
    deploy:
      mode: global
      replicas: 1
      placement: {max_replicas_per_node: 1}
      restart_policy: {condition: none, max_attempts: 3}
      update_config: {order: start-first}
      rollback_config: {failure_action: rollback}
volumes:
  data:
networks:
  back:
    driver_opts: {com.docker.network.enable_ipv6: "false"}
    ipam: {options: {a: b}}
  unused: {external: true}
secrets:
  unused: {environment: NOT_SET}
