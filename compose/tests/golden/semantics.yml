services:
  plain: {image: app, secrets: [{source: key, x-shoal-env: KEY}]}
  limited:
    image: app
    restart: always
    deploy: {labels: {a: b}, resources: {limits: {memory: 1g}}, placement: {}, x-note: a}
  replicated: {image: app, deploy: {replicas: 2}}
  restarted: {image: app, x-shoal-on-unhealthy: restart}
  reported:
    image: app
    x-shoal-on-unhealthy: report
    deploy: {replicas: 2}
    depends_on: {awaited: {condition: service_completed_successfully}}
  awaited: {image: app}
secrets:
  key: {external: true}
