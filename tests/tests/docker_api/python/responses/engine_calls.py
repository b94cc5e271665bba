"""The requests about the system, images, networks, volumes and containers."""

import base64
import json
import pathlib
import shutil
import time

from client import archive, filters

SECOND = 10**9
SLEEP = ["sleep", "999"]
LABELS = {"a": "b"}

DOCKERFILE = b"""FROM base:1
LABEL ver=1
ENV A=1
EXPOSE 90
VOLUME /image
USER 0
WORKDIR /bin
STOPSIGNAL KILL
HEALTHCHECK --interval=1h CMD ["sh", "-c", ":"]
SHELL ["sh", "-c"]
ENTRYPOINT ["busybox"]
CMD ["sleep", "999"]
"""

FULL_CONTAINER = {
    "Image": "full:1", "Entrypoint": ["sh", "-c"], "Cmd": ["echo out; exec sleep 999"],
    "Env": ["B=2"], "Hostname": "h", "Domainname": "d", "User": "0:0", "WorkingDir": "/",
    "Labels": LABELS, "Tty": True, "OpenStdin": True, "AttachStdin": True, "AttachStdout": True,
    "StopSignal": "SIGKILL", "StopTimeout": 3, "ExposedPorts": {"80/tcp": {}, "53/udp": {}},
    "Volumes": {"/anonymous": {}},
    "Healthcheck": {"Test": ["CMD-SHELL", "echo ok"], "Interval": 3600 * SECOND, "Retries": 2,
                    "StartPeriod": 3600 * SECOND, "StartInterval": SECOND // 20},
    "HostConfig": {
        "Binds": ["/usr/share:/a:ro", "full:/b", "/usr/share:/f:rw", "/usr/share:/h"],
        "Tmpfs": {"/c": "size=1m"},
        "Mounts": [
            {"Type": "bind", "Source": "/usr/share", "Target": "/d", "ReadOnly": True},
            {"Type": "volume", "Source": "minimal", "Target": "/e", "ReadOnly": False,
             "VolumeOptions": {"NoCopy": True}},
            {"Type": "tmpfs", "Target": "/g", "TmpfsOptions": {"SizeBytes": 4096}},
        ],
        "NetworkMode": "full", "Dns": ["192.0.2.53"], "DnsOptions": ["ndots:2"], "DnsSearch": ["s"],
        "PortBindings": {"80/tcp": [{"HostIp": "127.0.0.1", "HostPort": "8080"}]},
        "ExtraHosts": ["a:192.0.2.1"], "GroupAdd": ["5"], "CapAdd": ["NET_ADMIN"],
        "CapDrop": ["MKNOD"], "LogConfig": {"Type": "json-file", "Config": {"max-size": "1m"}},
        "RestartPolicy": {"Name": "on-failure", "MaximumRetryCount": 2}, "Annotations": LABELS,
        "ConsoleSize": [24, 80], "Init": False, "SecurityOpt": ["no-new-privileges"],
        "CgroupnsMode": "private", "IpcMode": "shareable", "OomScoreAdj": 500, "ShmSize": 1 << 20,
        "Sysctls": {"net.core.somaxconn": "99"}, "Runtime": "runc", "ReadonlyRootfs": True,
        "Ulimits": [{"Name": "nofile", "Soft": 100, "Hard": 200}],
        "Devices": [{"PathOnHost": "/dev/null", "PathInContainer": "/dev/n",
                     "CgroupPermissions": "r"}],
        "DeviceCgroupRules": ["c 1:3 r"], "Memory": 64 << 20, "MemoryReservation": 32 << 20,
        "CpuShares": 512, "NanoCpus": SECOND, "PidsLimit": 50,
    },
    "NetworkingConfig": {"EndpointsConfig": {"full": {
        "Aliases": ["alias"], "MacAddress": "02:00:00:00:00:01",
        "IPAMConfig": {"IPv4Address": "172.29.0.9"},
    }}},
}

# Docker's CLI sends empty values where other clients omit the field.
EMPTY_CONTAINER = {
    "Image": "base:1", "Cmd": ["sh", "-c", "echo out; exit 3"], "Env": [], "Labels": {},
    "Volumes": {}, "NetworkDisabled": False, "MacAddress": "", "OnBuild": None,
    "HostConfig": {
        "Binds": [], "Dns": [], "DnsOptions": [], "DnsSearch": [], "Devices": [], "Ulimits": [],
        "CapAdd": [], "ExtraHosts": [], "GroupAdd": [], "Mounts": [], "Tmpfs": {}, "Sysctls": {},
        "PortBindings": {}, "BlkioWeightDevice": [], "NetworkMode": "default", "PidsLimit": 0,
        "MemorySwappiness": -1, "RestartPolicy": {"Name": ""}, "Runtime": "",
    },
}


def prune(call, state):
    for kind in ["containers", "networks", "volumes", "images"]:
        call(f"{kind}/prune/{state}", f"POST /{kind}/prune")


def empty(call):
    call("ping/get", "GET /_ping")
    call("ping/head", "HEAD /_ping")
    call("version", "GET /version")
    call("info", "GET /info")
    call("df/empty", "GET /system/df")
    call("df/type", "GET /system/df?type=volume")
    call("plugins", "GET /plugins")
    call("build/prune", "POST /build/prune")
    prune(call, "empty")
    for kind in ["containers", "images"]:
        call(f"{kind}/list/empty", f"GET /{kind}/json")
    for kind in ["networks", "volumes", "services", "tasks", "nodes", "secrets", "configs"]:
        call(f"{kind}/list/empty", f"GET /{kind}?{filters(name='absent')}")
        call(f"{kind}/list/invalid", f"GET /{kind}?{filters(absent='1')}")
        call(f"{kind}/inspect/missing", f"GET /{kind}/absent")
    for kind in ["containers", "images", "exec"]:
        call(f"{kind}/inspect/missing", f"GET /{kind}/absent/json")
    for kind in ["containers", "images", "networks", "volumes", "services", "nodes", "secrets"]:
        call(f"{kind}/remove/missing", f"DELETE /{kind}/absent")


def images(call, registry):
    busybox = pathlib.Path(shutil.which("busybox")).read_bytes()
    links = {"bin/sh": "busybox", "bin/sleep": "busybox"}
    root = archive({"bin/busybox": busybox, **links, "etc/passwd": b"root:x:0:0::/:/bin/sh\n"})
    call("images/import", "POST /images/create?fromSrc=-&repo=base&tag=1", root, select=list)
    context = archive({"Dockerfile": DOCKERFILE})
    call("build/full", "POST /build?t=full:1", context, select=lambda all: all[-3:])
    context = archive({"Dockerfile": b"FROM base:1\nCOPY absent /\n"})
    call("build/failure", "POST /build", context, select=lambda all: all[-1:])
    for name in ["base", "full"]:
        call(f"images/inspect/{name}", f"GET /images/{name}:1/json")
        call(f"images/list/{name}", f"GET /images/json?{filters(reference=name)}")
    call("images/history", "GET /images/base:1/history")

    name = f"{registry}/small"
    call.send("POST /images/create?fromSrc=-&repo=small", archive({"f": b"1"}), lines=True)
    login = {"username": "ann", "password": "pass", "serveraddress": registry}
    auth = {"X-Registry-Auth": base64.urlsafe_b64encode(json.dumps(login).encode())}
    call("auth/valid", "POST /auth", login)
    call("images/tag", f"POST /images/small/tag?repo={name}&tag=1")
    call("images/remove/tag", "DELETE /images/small")
    ends = lambda all: all[:1] + all[-3:]
    call("images/push", f"POST /images/{name}/push?tag=1", None, auth, ends)
    call("distribution", f"GET /distribution/{name}:1/json", None, auth)
    saved = call("images/save", f"GET /images/get?names={name}:1")
    call("images/remove/last", f"DELETE /images/{name}:1")
    call("images/pull/new", f"POST /images/create?fromImage={name}&tag=1", None, auth, ends)
    call("images/pull/again", f"POST /images/create?fromImage={name}&tag=1", None, auth, list)
    call("images/pull/missing", f"POST /images/create?fromImage={name}&tag=2", None, auth, list)
    call("images/inspect/pulled", f"GET /images/{name}:1/json")
    call("images/load", "POST /images/load?quiet=1", saved, select=list)
    call("images/search", f"GET /images/search?term={name}")
    call.send(f"DELETE /images/{name}:1")


def networks_and_volumes(call):
    subnets = [
        {"Subnet": "172.29.0.0/24", "IPRange": "172.29.0.128/25", "Gateway": "172.29.0.1"},
        {"Subnet": "fd00:29::/64", "Gateway": "fd00:29::1"},
    ]
    network = {"Driver": "bridge", "Attachable": True, "EnableIPv6": True, "Labels": LABELS,
               "IPAM": {"Config": subnets}, "Options": {"com.docker.network.driver.mtu": "1400"}}
    volume = {"Labels": LABELS, "DriverOpts": {"type": "tmpfs", "device": "tmpfs"}}
    for kind, full in [("networks", network), ("volumes", volume)]:
        for name, body in [("minimal", {}), ("full", full)]:
            call(f"{kind}/create/{name}", f"POST /{kind}/create", {"Name": name, **body})
            call(f"{kind}/inspect/{name}", f"GET /{kind}/{name}")
        call(f"{kind}/list/full", f"GET /{kind}?{filters(label='a')}")
        call(f"{kind}/create/again", f"POST /{kind}/create", {"Name": "minimal"})
    unnamed = call("volumes/create/anonymous", "POST /volumes/create", {})
    call.send(f"DELETE /volumes/{unnamed['Name']}")
    for name in ["bridge", "host", "none"]:
        call(f"networks/inspect/{name}", f"GET /networks/{name}")


def show(call, name, state):
    call(f"containers/inspect/{name}-{state}", f"GET /containers/{name}/json")
    call(f"containers/list/{name}-{state}", f"GET /containers/json?all=1&{filters(name=name)}")


def containers(call):
    began = time.time()
    minimal = {"Image": "base:1", "Cmd": SLEEP}
    bodies = {"minimal": minimal, "full": FULL_CONTAINER, "empty": EMPTY_CONTAINER,
              "host": {**minimal, "HostConfig": {"NetworkMode": "host"}}}
    for name, body in bodies.items():
        call(f"containers/create/{name}", f"POST /containers/create?name={name}", body)
        show(call, name, "created")
        call(f"containers/start/{name}", f"POST /containers/{name}/start")
    call("containers/wait", "POST /containers/empty/wait")
    call.until("GET /containers/full/json", lambda it: it["State"]["Health"]["Status"] == "healthy")
    for name in bodies:
        show(call, name, "started")
    call("containers/create/conflict", "POST /containers/create?name=full", minimal)
    call("containers/create/no-image", "POST /containers/create", {"Image": "absent"})
    call("containers/list/size", f"GET /containers/json?size=1&{filters(name='full')}")
    call("networks/inspect/used", "GET /networks/full")
    call("containers/resize", "POST /containers/full/resize?h=10&w=20")
    call("containers/changes/none", "GET /containers/empty/changes")
    call("containers/attach", "POST /containers/empty/attach?logs=1&stdout=1")
    for name in ["empty", "full"]:
        call.until(f"GET /containers/{name}/logs?stdout=1", bool)
        call(f"containers/logs/{name}", f"GET /containers/{name}/logs?stdout=1")
    for name in ["empty", "full", "host"]:
        call(f"containers/stats/{name}", f"GET /containers/{name}/stats?stream=0&one-shot=1")
    for kind in ["containers", "networks", "volumes"]:
        call(f"{kind}/remove/used", f"DELETE /{kind}/full")
    call("images/remove/used", "DELETE /images/full:1")
    for verb in ["stop", "kill", "pause", "exec"]:
        call(f"containers/{verb}/stopped", f"POST /containers/empty/{verb}", {"Cmd": SLEEP})
    execs(call)
    operations(call, "/containers/minimal")
    for kind, action in [("container", "create"), ("container", "die"), ("network", "connect")]:
        query = f"since={began:.9f}&until={time.time():.9f}&{filters(type=kind, event=action)}"
        call(f"events/{action}", f"GET /events?{query}", select=lambda all: all[:1])
    for name in ["full", "host", "renamed"]:
        call(f"containers/remove/{name}", f"DELETE /containers/{name}?force=1&v=1")
    for kind in ["networks", "volumes"]:
        call(f"{kind}/remove/full", f"DELETE /{kind}/full")
    prune(call, "some")
    call.send("DELETE /images/full:1")
    call("df/some", "GET /system/df?type=image&type=volume")


def execs(call):
    full = {"User": "0", "Env": ["A=1"], "WorkingDir": "/bin", "AttachStdout": True,
            "DetachKeys": "ctrl-a", "Cmd": ["sh", "-c", "echo out; exit 2"]}
    for name, body in [("minimal", {"Cmd": ["sh"]}), ("full", full)]:
        path = "/exec/" + call(f"exec/create/{name}", "POST /containers/host/exec", body)["Id"]
        call(f"exec/inspect/{name}-created", f"GET {path}/json")
        call(f"exec/start/{name}", f"POST {path}/start", {"Detach": name == "minimal"})
        call.until(f"GET {path}/json", lambda it: it["ExitCode"] is not None)
        call(f"exec/inspect/{name}-exited", f"GET {path}/json")
    body = {"Cmd": SLEEP, "Tty": True, "AttachStdout": True}
    path = "/exec/" + call.send("POST /containers/host/exec", body)["body"]["Id"]
    call.send(f"POST {path}/start", {"Detach": True})
    call("exec/resize", f"POST {path}/resize?h=10&w=20")
    call("containers/inspect/host-exec", "GET /containers/host/json")


def operations(call, path):
    call("containers/top", f"GET {path}/top")
    call("containers/start/again", f"POST {path}/start")
    call("containers/archive/put", f"PUT {path}/archive?path=/", archive({"f": b"1"}))
    call("containers/archive/head", f"HEAD {path}/archive?path=/bin/sh")
    call("containers/archive/get", f"GET {path}/archive?path=/f")
    call("containers/archive/missing", f"GET {path}/archive?path=/absent")
    call("containers/changes/some", f"GET {path}/changes")
    call("containers/export", f"GET {path}/export")
    call("commit", "POST /commit?container=minimal", {})
    call("images/list/dangling", f"GET /images/json?{filters(dangling='true')}")
    call("containers/update", f"POST {path}/update", {"CpuShares": 100})
    call("networks/connect", "POST /networks/minimal/connect", {"Container": "minimal"})
    call("containers/pause/running", f"POST {path}/pause")
    show(call, "minimal", "paused")
    call("containers/unpause", f"POST {path}/unpause")
    call("networks/disconnect", "POST /networks/minimal/disconnect", {"Container": "minimal"})
    call("containers/restart", f"POST {path}/restart?t=0")
    call("containers/kill/running", f"POST {path}/kill?signal=WINCH")
    call("containers/stop/running", f"POST {path}/stop?t=0")
    call("containers/rename", f"POST {path}/rename?name=renamed")
