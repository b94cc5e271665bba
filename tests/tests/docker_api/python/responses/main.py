"""Compares the raw responses of a Docker socket with those that dockerd gave.

    main.py REGISTRY [--record]

DOCKER_HOST names the socket of an engine without any objects. With --record, that engine is dockerd,
and its responses replace recorded.json.
"""

import json
import os
import pathlib
import re
import sys

import engine_calls
import swarm_calls
from client import Client
from compare import differences, glob, normalize

HERE = pathlib.Path(__file__).parent
RECORDED = HERE / "recorded.json"


def collect(call, registry):
    engine_calls.empty(call)
    engine_calls.images(call, registry)
    engine_calls.networks_and_volumes(call)
    engine_calls.containers(call)
    swarm_calls.cluster(call)
    swarm_calls.services(call)
    return {name: normalize(response, name) for name, response in call.responses.items()}


def record(call, registry):
    address = {"ListenAddr": "127.0.0.1", "AdvertiseAddr": "127.0.0.1"}
    created = call.send("POST /swarm/init", address)
    assert created["status"] == 200, created
    responses = collect(call, registry).items()
    lines = (f"{json.dumps(name)}: {json.dumps(response)}" for name, response in responses)
    RECORDED.write_text("{\n" + ",\n".join(lines) + "\n}\n")


def problems(responses):
    recorded = json.loads(RECORDED.read_text())
    assert recorded.keys() == responses.keys(), "the requests have changed; record them again"
    patterns = re.sub("#.*", "", (HERE / "differences.txt").read_text()).split()
    known = {pattern: glob(pattern.lstrip("?")) for pattern in patterns}
    unused = {pattern for pattern in patterns if not pattern.startswith("?")}
    for name, response in responses.items():
        for path, docker, shoal in differences(recorded[name], response, name):
            reasons = {pattern for pattern, matches in known.items() if matches(path)}
            unused -= reasons
            if not reasons:
                yield f"{path}: dockerd {json.dumps(docker)}, Shoal {json.dumps(shoal)}"
    for pattern in sorted(unused):
        yield f"{pattern}: no longer differs; remove it from differences.txt"


if __name__ == "__main__":
    client = Client(os.environ["DOCKER_HOST"].removeprefix("unix://"))
    if "--record" in sys.argv:
        record(client, sys.argv[1])
    else:
        sys.exit("\n".join(problems(collect(client, sys.argv[1]))) or None)
