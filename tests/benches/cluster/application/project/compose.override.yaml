# Shoal builds the image during the deploy, and starts the services in order.
x-shop: &shop
  image: shop
  build: {context: ., args: [REGISTRY]}

services:
  migrate:
    <<: *shop
    depends_on:
      db: {condition: service_healthy}
  web:
    <<: *shop
    depends_on:
      migrate: {condition: service_completed_successfully}
