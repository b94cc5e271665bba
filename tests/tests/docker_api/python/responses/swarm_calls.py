"""The requests about the swarm, nodes, secrets, configs, services and tasks."""

from client import filters
from engine_calls import LABELS, SECOND, SLEEP


def update(call, name, path, change, query=""):
    """Sends an object's spec back with a change. Retries if the object changes meanwhile."""
    while True:
        found = call.send(f"GET {path}")["body"]
        request = f"POST {path}/update?version={found['Version']['Index']}{query}"
        if "out of sequence" not in str(call(name, request, {**found["Spec"], **change})):
            return
        del call.responses[name]


def cluster(call):
    call("swarm/inspect", "GET /swarm")
    call("swarm/init", "POST /swarm/init", {"ListenAddr": "0.0.0.0:2377"})
    call("swarm/join", "POST /swarm/join", {"ListenAddr": "0.0.0.0", "RemoteAddrs": ["127.0.0.1"]})
    call("swarm/leave", "POST /swarm/leave")
    call("swarm/unlockkey", "GET /swarm/unlockkey")
    call("swarm/unlock", "POST /swarm/unlock", {"UnlockKey": "wrong"})
    update(call, "swarm/update", "/swarm", {})
    path = "/nodes/" + call("nodes/list/one", "GET /nodes")[0]["ID"]
    update(call, "nodes/update", path, {"Labels": LABELS})
    call("nodes/inspect/one", f"GET {path}")


def payloads(call, kind):
    full = {"Labels": LABELS, "Templating": {"Name": "golang"}}
    for name, body in [("minimal", {}), ("full", full)]:
        body = {"Name": name, "Data": "eA==", **body}
        created = call(f"{kind}/create/{name}", f"POST /{kind}/create", body)
        call(f"{kind}/inspect/{name}", f"GET /{kind}/{name}")
    call(f"{kind}/create/again", f"POST /{kind}/create", body)
    call(f"{kind}/list/full", f"GET /{kind}?{filters(name='full')}")
    update(call, f"{kind}/update", f"/{kind}/minimal", {"Labels": LABELS})
    call(f"{kind}/remove/minimal", f"DELETE /{kind}/minimal")
    return created["ID"]


def full_service(secret, config):
    file = {"Name": "f", "UID": "1", "GID": "2", "Mode": 0o400}
    rollout = {"Parallelism": 2, "Delay": SECOND, "FailureAction": "continue", "Monitor": SECOND,
               "MaxFailureRatio": 0.5, "Order": "start-first"}
    container = {
        "Labels": LABELS, "Args": ["1"], "Hostname": "h", "Env": ["B=1", "A=2"], "Dir": "/bin",
        "User": "1", "Groups": ["2"], "Init": True, "TTY": True, "OpenStdin": True,
        "ReadOnly": True, "StopSignal": "SIGINT", "StopGracePeriod": SECOND, "OomScoreAdj": 5,
        "Hosts": ["192.0.2.1 a"], "Sysctls": {"net.core.somaxconn": "99"},
        "CapabilityAdd": ["CAP_KILL"], "CapabilityDrop": ["ALL"],
        "Ulimits": [{"Name": "nofile", "Soft": 100, "Hard": 200}],
        "DNSConfig": {"Nameservers": ["192.0.2.53"]}, "Privileges": {"NoNewPrivileges": True},
        "Healthcheck": {"Test": ["CMD", "sh"], "Interval": SECOND},
        "Secrets": [{"File": file, "SecretID": secret, "SecretName": "full"}],
        "Configs": [{"File": file, "ConfigID": config, "ConfigName": "full"}],
        "Mounts": [
            {"Type": "bind", "Source": "/usr", "Target": "/a", "ReadOnly": True,
             "BindOptions": {"Propagation": "rslave"}},
            {"Type": "volume", "Source": "data", "Target": "/b", "VolumeOptions": {
                "NoCopy": True, "Labels": LABELS,
                "DriverConfig": {"Name": "local", "Options": {"type": "tmpfs", "device": "t"}}}},
            {"Type": "tmpfs", "Target": "/c", "TmpfsOptions": {"SizeBytes": 4096, "Mode": 0o700}},
            {"Type": "volume", "Target": "/d"},
        ],
    }
    task = {
        "ForceUpdate": 1, "Networks": [{"Target": "back", "Aliases": ["a"]}],
        "LogDriver": {"Name": "json-file", "Options": {"max-size": "1m"}},
        "RestartPolicy": {"Condition": "on-failure", "Delay": SECOND, "MaxAttempts": 2,
                          "Window": SECOND},
        "Resources": {"Limits": {"NanoCPUs": SECOND, "MemoryBytes": 64 << 20, "Pids": 50},
                      "Reservations": {"MemoryBytes": 8 << 20}},
        # No node matches, so the recording needs no overlay network in the kernel.
        "Placement": {"Constraints": ["node.labels.a==c"], "MaxReplicas": 1,
                      "Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.a"}}],
                      "Platforms": [{"Architecture": "amd64", "OS": "linux"}]},
    }
    ports = [{"Name": "p", "TargetPort": 80, "PublishedPort": 8081, "PublishMode": "host"},
             {"Protocol": "udp", "TargetPort": 53, "PublishMode": "host"}]
    return service(container, task, Labels=LABELS, UpdateConfig=rollout, RollbackConfig=rollout,
                   EndpointSpec={"Ports": ports})


def service(container, task, **spec):
    container = {"Image": "base", "Command": SLEEP, **container}
    return {"TaskTemplate": {"ContainerSpec": container, **task}, **spec}


def services(call):
    call.send("POST /images/base:1/tag?repo=base&tag=latest")
    call("networks/create/overlay", "POST /networks/create", {"Name": "back", "Driver": "overlay"})
    call.until("GET /networks/back", lambda it: it["IPAM"]["Config"])
    call("networks/inspect/overlay", "GET /networks/back")
    script = ["sh", "-c", "trap exit TERM; echo out; sleep 999 & wait"]
    zero = {"Replicated": {"Replicas": 0}}
    empty = service(
        {"Init": False, "DNSConfig": {}, "Env": [], "Labels": {}, "Mounts": []},
        {"Resources": {"Limits": {}, "Reservations": {}}, "Placement": {}},
        Mode=zero, EndpointSpec={})
    partial = service(
        {"Healthcheck": {"Test": ["NONE"]}},
        {"RestartPolicy": {"Condition": "any", "Delay": 0, "MaxAttempts": 0, "Window": 0},
         "Resources": {"Limits": {"Pids": 5}}, "LogDriver": {"Name": "json-file"},
         "Networks": [{"Target": "back"}]},
        Mode=zero, UpdateConfig={"Parallelism": 1}, EndpointSpec={"Mode": "dnsrr"})
    nowhere = {"Placement": {"Constraints": ["node.labels.a==c"]}}
    for name, body, state in [
        ("minimal", service({"Command": script}, {}), "running"),
        ("full", full_service(payloads(call, "secrets"), payloads(call, "configs")), "pending"),
        ("job", service({"Command": ["sh"]}, {}, Mode={"ReplicatedJob": {}}), "complete"),
        ("global", service({}, nowhere, Mode={"Global": {}}), None),
        ("zeros", empty, None),
        ("partial", partial, None),
    ]:
        created = call(f"services/create/{name}", "POST /services/create", {"Name": name, **body})
        assert "ID" in created, created
        if state:
            tasks = f"GET /tasks?{filters(service=name)}"
            call.until(tasks, lambda all: any(has_state(task["Status"], state) for task in all))
            call(f"tasks/list/{name}", tasks)
        call(f"services/inspect/{name}", f"GET /services/{name}")
    for name in ["minimal", "partial"]:
        call(f"services/inspect/{name}-defaults", f"GET /services/{name}?insertDefaults=true")
    call("services/list/status", f"GET /services?status=true&{filters(name='minimal')}")
    call("services/create/again", "POST /services/create", {"Name": "zeros", **empty})
    task = call.send(f"GET /tasks?{filters(service='minimal')}")["body"][0]
    call("tasks/inspect/minimal", f"GET /tasks/{task['ID']}")
    container = task["Status"]["ContainerStatus"]["ContainerID"]
    call("containers/inspect/task", f"GET /containers/{container}/json")
    call.until("GET /services/minimal/logs?stdout=1", bool)
    call("services/logs", "GET /services/minimal/logs?stdout=1")
    call("tasks/logs", f"GET /tasks/{task['ID']}/logs?stdout=1")
    call("services/update/stale", "POST /services/zeros/update?version=1", {"Name": "zeros", **empty})
    update(call, "services/update/task", "/services/global", service({"Env": ["A=1"]}, nowhere))
    call("services/inspect/updated", "GET /services/global")
    update(call, "services/update/rollback", "/services/global", {}, "&rollback=previous")
    call("secrets/remove/used", "DELETE /secrets/full")
    call("services/remove/minimal", "DELETE /services/minimal")


def has_state(status, state):
    return status["State"] == state and (state != "pending" or "no suitable" in str(status))
