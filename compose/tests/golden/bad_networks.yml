services:
  web:
    image: nginx
    networks:
      both:
        ipv4_address: 10.9.0.20
        ipv6_address: fd00:8::20
      picked:
        ipv4_address: 10.208.0.20
        ipv6_address: fd00:8::14
      elsewhere:
        ipv6_address: fd00:8::14
      default:
        ipv4_address: 10.9.1.20
        ipv6_address: ten
  db:
    image: postgres
    networks:
      both:
        ipv4_address: 10.9.1.20
        ipv6_address: fd00:9::14
  cache:
    image: redis
    networks:
      both:
        ipv4_address: 10.9.0.1
        ipv6_address: fd00:9::1
  far:
    image: redis
    networks:
      both:
        ipv6_address: fd00:9::abcd
networks:
  both:
    enable_ipv6: true
    ipam:
      config:
        - subnet: 10.9.0.0/24
        - subnet: fd00:9::/64
          gateway: fd00:8::2
  picked:
    enable_ipv6: yes please
  elsewhere:
    external: true
  narrow:
    enable_ipv6: true
    ipam:
      config:
        - subnet: fd00:7::/127
  multicast:
    enable_ipv6: true
    ipam:
      config:
        - subnet: ff05::/64
  twice:
    enable_ipv6: true
    ipam:
      config:
        - subnet: fd00:5::/64
        - subnet: fd00:6::/64
        - subnet: 10.9.5.0/24
        - subnet: 10.9.6.0/24
  gateways:
    enable_ipv6: true
    ipam:
      config:
        - gateway: fd00:4::1
  unknown:
    enable_ipv6: true
    ipam:
      config:
        - gateway: 10.9.3.1
        - subnet: fd00:3::/64
          gateway: fd00:3::1
