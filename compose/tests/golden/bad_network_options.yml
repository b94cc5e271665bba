services:
  web:
    image: nginx
    networks: [front, back, side]
networks:
  front:
    driver_opts:
      encrypted: ""
      mtu: 100
  back:
    driver_opts:
      com.docker.network.driver.mtu: 1400
      mtu: 1300
    ipam:
      config:
        - subnet: 10.9.0.0/24
          ip_range: 10.9.1.0/28
          aux_addresses:
            router: 10.9.0.1
            printer: 10.9.1.9
  side:
    ipam:
      config:
        - ip_range: 10.9.1.0/28
    driver_opts:
      com.docker.network.bridge.enable_icc: "never"
      com.docker.network.bridge.gateway_mode_ipv4: routed
      com.docker.network.bridge.host_binding_ipv4: localhost
      com.docker.network.bridge.colour: blue
