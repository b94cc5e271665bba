#!/bin/sh
# Periodically publishes a sequence number and the node's load average.
number=0
while sleep "$EVERY"; do
    number=$((number + 1))
    reading="$number $(cut -d' ' -f1 /proc/loadavg)"
    until mosquitto_pub -h broker -q 1 -t "$TOPIC" -m "$reading"; do sleep 1; done
done
