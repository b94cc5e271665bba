# Sensors publish readings to an MQTT broker, and a recorder stores them. The broker queues messages
# while the recorder is down. The broker comes from an included file, and each sensor extends the
# service in sensor.yml.
#
#     ctl stack logs -f sensors
#     ctl exec sensors_recorder tail -f /data/readings
include:
  - broker.yml

services:
  kitchen:
    extends: {file: sensor.yml, service: sensor}
    environment: {TOPIC: home/kitchen}

  cellar:
    extends: {file: sensor.yml, service: sensor}
    environment: {TOPIC: home/cellar, EVERY: 2}

  recorder:
    image: mosquitto
    # With a client ID (-i) and a persistent session (-c), the broker queues missed messages.
    command: sh -c 'exec mosquitto_sub -h broker -i recorder -c -q 1 -t "home/#" -F "%I %t %p" >>/data/readings'
    volumes: ["readings:/data"]
    depends_on: [broker]
    # The client exits if the broker is not listening yet.
    restart: always

volumes:
  readings:
