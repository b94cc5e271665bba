"""Pops numbers from the "jobs" list and records the count of primes below each number."""

import signal
import socket

import redis


def primes_below(limit):
    return sum(all(n % d for d in range(2, int(n**0.5) + 1)) for n in range(2, limit))


stopping = False


def stop(*_):
    global stopping
    stopping = True


signal.signal(signal.SIGTERM, stop)
queue = redis.Redis("redis", decode_responses=True)
while not stopping:
    job = queue.blpop("jobs", timeout=1)
    if job:
        limit = int(job[1])
        queue.hset("results", limit, primes_below(limit))
        queue.hincrby("workers", socket.gethostname())
