# Covers features that the compose files of popular applications do not use.
x-usual: &usual
  image: app
  stop_grace_period: 5s

services:
  limits:
    <<: *usual
    container_name: limited
    mem_limit: 64m
    memswap_limit: 96m
    mem_reservation: 32m
    mem_swappiness: 10
    cpu_shares: 512
    cpu_period: 50000
    cpu_quota: 25000
    cpuset: "0"
    pids_limit: 50
    oom_score_adj: 500
    oom_kill_disable: true

  built:
    <<: *usual
    image: built
    build:
      context: built
      labels: {team: blue}

  half:
    <<: *usual
    cpus: 0.5
    scale: 2
    deploy:
      resources:
        limits: {memory: 32m, pids: 20}

  named:
    <<: *usual
    hostname: box
    domainname: example.test
    extra_hosts: ["elsewhere=192.0.2.9"]
    mac_address: 02:42:ac:11:00:98
    ipc: shareable
    links: ["limits:other"]
    external_links: ["limited:outside"]
    networks:
      default:
        aliases: [further]
        interface_name: front0

  given:
    <<: *usual
    command: [--first, "a b", $$HOME]
    working_dir: /shown
    user: "33:33"
    group_add: [video]
    env_file: given.env
    environment: {OWN: "with = and $$", PASSED: }
    label_file: given.env
    labels: {own.label: "1"}
    annotations: {own.annotation: "2"}
    secrets:
      - key
      - {source: key, target: /etc/key, uid: "33", gid: "33", mode: 0400}
    configs:
      - {source: text, target: /etc/text}
    tmpfs: ["/run:size=1m"]
    volumes:
      - data:/data
      - {type: tmpfs, target: /cache, tmpfs: {size: 1048576}}
      - {type: image, source: tools, target: /tools, image: {subpath: shown}}
      - {type: bind, source: ./given.env, target: /etc/given.env, read_only: true}
    post_start:
      - {command: [/bin/busybox, touch, /run/started], user: root}
    pre_stop:
      - {command: [/bin/busybox, "true"]}

  rights:
    <<: *usual
    privileged: true
    ipc: host
    pid: host
    uts: host
    cgroup: host
    userns_mode: host
    security_opt: ["seccomp:unconfined"]
    tty: true
    stdin_open: true

  devices:
    <<: *usual
    init: true
    devices: ["/dev/zero:/dev/nothing:r", "nvidia.com/gpu=all"]
    device_cgroup_rules: ["c 1:11 rw"]
    cap_drop: [CHOWN]
    read_only: true
    shm_size: 1m

  gpu:
    <<: *usual
    gpus: all
    platform: linux
    runtime: runc
    pull_policy: missing
    pull_refresh_after: 24h
    stop_signal: SIGUSR1
    logging: {driver: json-file, options: {max-size: 1m}}

  beside:
    extends: {service: usual, file: base.yml}
    network_mode: service:named
    ipc: service:named
    pid: service:named
    depends_on: {named: {condition: service_started, restart: true}}

  taking:
    <<: *usual
    volumes_from: ["given:ro"]

  resolving:
    <<: *usual
    network_mode: none
    dns: [192.0.2.53]
    dns_search: [example.test]
    dns_opt: ["ndots:2"]

volumes:
  data:

secrets:
  key: {file: given.env}
configs:
  text: {content: "some text"}
