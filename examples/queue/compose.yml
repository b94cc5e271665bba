# A Redis job queue with a scalable pool of workers that count primes.
#
#     ctl stack deploy -f compose.yml --profile load     # puts forty jobs into the queue
#     ctl service scale queue_worker=6
#     ctl exec queue_redis redis-cli hgetall results
#     ctl exec queue_redis redis-cli hgetall workers     # jobs per worker
#
# On "systemctl reboot", the workers finish their jobs before Redis stops, and start after it again.
services:
  redis:
    image: redis
    user: redis
    command: redis-server --appendonly yes
    volumes: ["data:/data"]
    healthcheck:
      test: redis-cli ping
      interval: 2s
      start_period: 30s

  worker:
    image: python
    command: python3 /worker.py
    volumes: ["./worker.py:/worker.py:ro"]
    depends_on:
      redis: {condition: service_healthy}
    # A stopping worker finishes its current job first.
    stop_grace_period: 1m
    deploy:
      replicas: ${WORKERS:-3}
      resources:
        limits: {cpus: "0.5", memory: 64M}

  load:
    image: redis
    command: sh -c 'seq 20000 20039 | xargs redis-cli -h redis rpush jobs'
    profiles: [load]
    depends_on:
      redis: {condition: service_healthy}

volumes:
  data:
