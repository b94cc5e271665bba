"""Replaces the values that vary between runs and hosts, and finds the remaining differences."""

import json
import re

ABSENT = "<absent>"

PATTERNS = [
    (r"\b2\d{3}-\d\d-\d\dT[\d:.]+(Z|[+-][\d:]+)", "<time>"),
    (r"\b[0-9a-f]{64}\b", "<long-id>"),
    (r"\b[0-9a-z]{25}\b", "<swarm-id>"),
    (r"\b[0-9a-f]{12}\b", "<short-id>"),
    (r"(?!02:00:00:00:00:01)\b[0-9a-f]{2}(:[0-9a-f]{2}){5}\b", "<mac>"),
    (r"\b(10|172(?!\.29\.))(\.\d+){3}/\d+", "<cidr>"),
    (r"\b(10|172(?!\.29\.))(\.\d+){3}", "<address>"),
    (r"fd00:29::(?!1$)[0-9a-f:]+", "<address6>"),
    (r"^/.*/volumes/", "<volumes>/"),
    (r"^/.*/containers/", "<containers>/"),
    (r"(Less than a|About a|\d+) (second|minute)s?", "<duration>"),
    # Shoal always pins the image of a service to a digest.
    (r"(?<=^base)@sha256:<long-id>", ""),
    (r"size: \d+", "size: <size>"),
]


def glob(patterns):
    """Compiles patterns for paths. `*` matches any text, and `{a,b}` one of the alternatives."""
    syntax = {"*": ".*", "{": "(?:", ",": "|", "}": ")"}
    expressions = ("".join(syntax.get(c, re.escape(c)) for c in pattern) for pattern in patterns.split())
    return re.compile("|".join(expressions)).fullmatch


# Only the types of these values are compared.
is_variable = glob("""
    {info,version}.body.* containers/stats/*.body.{*_stats,networks}.* containers/top.body.Processes*
    swarm/inspect.body.* nodes/*.{Description.*,Addr}
    *.{Size,size,SizeRw,SizeRootFs,LayersSize,SpaceReclaimed,Index,time,timeNano,mtime,execDuration}
    {*/list/*,df/*,images/history*}.Created {images/*,distribution*}.{Architecture,architecture}
    containers/inspect/host-*.Hostname *.{message,error,Message,Err}
""")
# For these, it also matters whether they are empty or zero.
is_variable_if_set = glob("*.{Pid,PID,IPPrefixLen,LogPath,SandboxKey,GraphDriver.Data.*}")
# These are lists or maps whose entries depend on the host.
is_opaque = glob("""
    info.body.{DriverStatus,SecurityOptions,Runtimes,CDISpecDirs,RegistryConfig.*}
    info.body.Plugins.{Volume,Network,Log} *.memory_stats.stats
""")
# These lists vary in length, so only the first entry is compared.
is_sampled = glob("version.body.Components *.Engine.Plugins *.DefaultAddrPool")
# dockerd builds these lists from maps.
is_unordered = glob("containers/*.body{,[]}.Ports */prune/*Deleted df/*.Volumes")
is_mount_list = glob("containers/*.body{,[]}.Mounts")


def normalize(value, path):
    if isinstance(value, (dict, list)) and is_opaque(path):
        return f"<{type(value).__name__}>"
    if value and is_mount_list(path):
        value = {mount["Destination"]: mount for mount in value}
        value = dict(sorted(value.items()))
    if isinstance(value, dict):
        items = ((normalize(key, ""), item) for key, item in value.items())
        return {key: normalize(item, f"{path}.{key}") for key, item in items}
    if isinstance(value, list):
        items = [normalize(item, f"{path}[]") for item in value]
        if is_unordered(path):
            items.sort(key=lambda item: json.dumps(item, sort_keys=True))
        return items[:1] if is_sampled(path) else items
    if value is not None and is_variable(path) or value and is_variable_if_set(path):
        return f"<{type(value).__name__}>"
    if isinstance(value, str):
        for pattern, placeholder in PATTERNS:
            value = re.sub(pattern, placeholder, value)
    return value


def differences(docker, shoal, path):
    """Yields the path and both values of each difference."""
    if isinstance(docker, dict) and isinstance(shoal, dict):
        for key in {**docker, **shoal}:
            yield from differences(docker.get(key, ABSENT), shoal.get(key, ABSENT), f"{path}.{key}")
    elif isinstance(docker, list) and isinstance(shoal, list) and len(docker) == len(shoal):
        for pair in zip(docker, shoal):
            yield from differences(*pair, f"{path}[]")
    elif json.dumps(docker) != json.dumps(shoal):
        yield path, docker, shoal
