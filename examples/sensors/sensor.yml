services:
  sensor:
    image: mosquitto
    command: /sensor.sh
    environment:
      EVERY: 1
    volumes: ["./sensor.sh:/sensor.sh:ro"]
    depends_on: [broker]
    restart: always
