x-member: &member
  image: router
  cap_add: [NET_ADMIN]
  command: sh -c 'httpd -h /etc && exec keepalived -nlP -f /keepalived.conf'
  configs: [{source: keepalived, target: /keepalived.conf}]
services:
  first: {<<: *member, hostname: first}
  second: {<<: *member, hostname: second}
  client: {image: router, command: sleep 1000, stop_grace_period: 0s}
networks:
  default:
    ipam: {config: [{subnet: 10.77.0.0/24}]}
configs:
  keepalived:
    content: |
      track_file fault {
        file /run/fault
        init_file 0
      }
      vrrp_instance web {
        interface eth0
        virtual_router_id 7
        @first priority 150
        @second priority 100
        virtual_ipaddress {
          10.77.0.100/24
        }
        track_file {
          fault weight 0
        }
      }
