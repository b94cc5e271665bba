services:
  web:
    image: web
    build: .
    network_mode: container:elsewhere
    mac_address: 02:42:ac:11:00:02
    ipc: service:web
    pid: swarm
    uts: private
    userns_mode: keep-id
    runtime: runsc
    isolation: hyperv
    devices: [dri]
    gpus: [{driver: cdi}]
    security_opt: ["seccomp:./profile.json", "magic"]
    logging: {driver: splunk}
    memswap_limit: 1g
    mem_swappiness: 101
    cpus: 2
    cpu_quota: 50000
    cpu_rt_runtime: 400ms
    cpu_count: 2
    oom_score_adj: 2000
    pull_policy: refresh
    storage_opt: {size: 1g}
    use_api_socket: true
    post_start: [{user: root}]
  db:
    build: .
    logging: {options: {max-size: much, colour: red}}
    mem_limit: 64m
    memswap_limit: 32m
    pull_policy: build
    blkio_config: {weight: 5, device_read_bps: [{path: sda, rate: 1}]}
    networks:
      default:
        mac_address: 01:00:5e:00:00:01
        interface_name: much-too-long-a-name
        link_local_ips: [here]
        driver_opts: {com.docker.network.endpoint.sysctls: kernel.panic=1, other: 1}
