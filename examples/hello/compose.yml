# A web page with three replicas, which call a counter service by name.
services:
  web:
    image: shoal-hello:latest
    command: ["/hello", "web"]
    ports:
      - "${PORT:-8080}:8080"
    depends_on:
      counter:
        condition: service_healthy
    healthcheck:
      test: ["CMD", "/hello", "check", "http://127.0.0.1:8080/health"]
      interval: 5s
    deploy:
      replicas: 3

  counter:
    image: shoal-hello:latest
    command: ["/hello", "counter"]
    volumes:
      - counts:/data
    healthcheck:
      test: ["CMD", "/hello", "check", "http://127.0.0.1:9000/health"]
      interval: 5s

volumes:
  counts:
