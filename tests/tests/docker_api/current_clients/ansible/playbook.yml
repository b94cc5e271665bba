# Runs each module twice. The first run must report a change, and the second none.
- hosts: localhost
  gather_facts: false
  collections: [community.docker]
  tasks:
    - docker_swarm: {state: present}
      register: result
      failed_when: result is failed or result is changed
    - docker_swarm_info: {nodes: true}
      register: swarm
    - docker_node:
        hostname: "{{ swarm.nodes[0].Hostname }}"
        labels: {zone: a}
      <<: &twice
        loop: [true, false]
        register: result
        failed_when: result is failed or result.changed != item
    - docker_secret: {name: key, data: a, labels: {a: b}}
      <<: *twice
    - docker_config: {name: key, data: a}
      <<: *twice
    - docker_volume: {name: data, labels: {a: b}}
      <<: *twice
    - docker_network: {name: back, driver: overlay, attachable: true}
      <<: *twice
    - docker_network:
        name: front
        enable_ipv6: true
        ipam_config:
          - {subnet: 172.29.0.0/24, gateway: 172.29.0.1, iprange: 172.29.0.128/25}
          - {subnet: "fd00:29::/64", gateway: "fd00:29::1"}
        driver_options: {com.docker.network.driver.mtu: 1400}
      <<: *twice

    - name: Create a service
      docker_swarm_service: {name: web, image: busybox, command: sleep 999}
      <<: *twice
    - name: Set options to their defaults
      docker_swarm_service:
        name: web
        image: busybox
        command: sleep 999
        endpoint_mode: vip
        init: false
        restart_config: {condition: any, delay: 0s}
        update_config: {parallelism: 1, monitor: 5s, order: stop-first}
      <<: *twice
    - name: Set many options
      docker_swarm_service:
        <<: &common
          image: busybox
          env: {B: "1", A: "2"}
          labels: {a: b}
          hostname: web
          user: "1"
          groups: ["2"]
          working_dir: /tmp
          read_only: true
          tty: true
          init: true
          stop_signal: SIGKILL
          cap_drop: [MKNOD]
          sysctls: {net.core.somaxconn: "99"}
          healthcheck: {test: [CMD, "true"], interval: 1s}
        name: web
        command: sleep
        args: ["998"]
        replicas: 2
        container_labels: {c: d}
        cap_add: [NET_ADMIN]
        dns: [192.0.2.53]
        dns_search: [example.com]
        dns_options: ["ndots:2"]
        hosts: {db: 192.0.2.1}
        stop_grace_period: 1s
        logging: {driver: json-file, options: {max-size: 1m}}
        limits: {cpus: 0.5, memory: 64M}
        reservations: {cpus: 0.1, memory: 8M}
        networks: [{name: back, aliases: [www]}]
        publish: [{published_port: 8080, target_port: 80}, {target_port: 53, protocol: udp}]
        secrets: [{secret_name: key, uid: "1", mode: 0400}]
        configs: [{config_name: key}]
        mounts:
          - {source: /usr/share, target: /a, readonly: true, propagation: rprivate}
          - {type: tmpfs, source: "", target: /b, tmpfs_size: 1M}
          - type: volume
            source: scratch
            target: /c
            no_copy: true
            labels: {x-shoal-replicas: shared}
            driver_config: {name: local, options: {type: tmpfs, device: tmpfs}}
        placement:
          constraints: [node.labels.zone == a]
          preferences: [{spread: node.labels.zone}]
          replicas_max_per_node: 2
        restart_config: {condition: on-failure, delay: 1s, max_attempts: 3, window: 1m}
        update_config: {parallelism: 2, delay: 1s, failure_action: rollback, max_failure_ratio: 0.1}
        rollback_config: {parallelism: 0, order: start-first}
      <<: *twice
    - docker_swarm_info: {services: true, tasks: true}
      # As with Docker, the module fails while a task has no container yet.
      retries: 30
      delay: 1
    - name: Remove the service
      docker_swarm_service: {name: web, state: absent}
      <<: *twice

    - name: Create a container
      docker_container:
        name: app
        image: busybox
        command: sleep 999
        stop_signal: SIGKILL
        comparisons: {"*": strict}
      <<: *twice
    - name: Recreate it with many options
      docker_container:
        <<: *common
        name: app
        command: sleep 999
        capabilities: [NET_ADMIN]
        dns_servers: [192.0.2.53]
        etc_hosts: {db: 192.0.2.1}
        log_driver: json-file
        log_options: {max-size: 1m}
        memory: 64M
        cpus: 0.5
        pids_limit: 50
        runtime: runc
        restart_policy: unless-stopped
        security_opts: ["no-new-privileges:true"]
        ulimits: ["nofile:100:200"]
        devices: ["/dev/null:/dev/n:r"]
        published_ports: ["8081:80", "127.0.0.1::81", "9000-9001:9000-9001/udp"]
        volumes: ["data:/data", "/usr/share:/a:ro", /anonymous]
        mounts: [{type: bind, source: /usr/share, target: /b, read_only: true}]
        tmpfs: ["/c:size=1m"]
        networks: [{name: front, ipv4_address: 172.29.0.9, aliases: [www]}, {name: bridge}]
      <<: *twice
    - docker_host_info: {containers: true, images: true, networks: true, volumes: true}
    - docker_container: {name: app, state: absent}
      <<: *twice
    - docker_prune: {containers: true, images: true, networks: true, volumes: true}
