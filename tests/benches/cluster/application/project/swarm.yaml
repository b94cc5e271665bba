# Swarm neither builds images nor orders services. The migration is retried until the database is
# up, and the web tasks are unhealthy until it has run. The default restart delay would be 5 s.
services:
  db:
    deploy:
      restart_policy: {delay: 0s}
  migrate:
    image: ${REGISTRY:-192.0.2.14:5998}/shop
    deploy:
      restart_policy: {condition: on-failure, delay: 1s}
  web:
    image: ${REGISTRY:-192.0.2.14:5998}/shop
    deploy:
      restart_policy: {delay: 0s}
