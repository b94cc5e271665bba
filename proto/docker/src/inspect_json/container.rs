//! Converts a container to Docker's inspect JSON, merging its configuration with the image's
//! defaults.

use std::collections::BTreeMap;

use serde_json::Value as Json;
use shoal_proto::v1::{
    ContainerConfig, ContainerMountInfo, ContainerNetworkInfo, ContainerRestart,
    ContainerRestartPolicy, ContainerSpec, ContainerStateInfo, ContainerStatus, ContainerSummary,
    Health, HealthCheck, HealthResult, InspectContainerResponse, MountType, PortSpec,
};

use super::{nanoseconds, time};
use crate::status::status_name;
use crate::{Value, object};

/// Converts a container to Docker's `types.ContainerJSON`.
pub fn container(found: &InspectContainerResponse) -> Value {
    let summary = found.summary.clone().unwrap_or_default();
    let config = found.config.clone().unwrap_or_default();
    let spec = config.spec.clone().unwrap_or_default();
    let state = summary.state.clone().unwrap_or_default();
    let image: Json = serde_json::from_str(&found.image_config).unwrap_or_default();
    let mut args = found.args.clone();
    let path = if args.is_empty() { String::new() } else { args.remove(0) };
    let size = |bytes: Option<u64>| bytes.map_or(Value::OMITTED, Value::from);
    object! {
        "Id": &summary.id,
        "Created": time(summary.created_at.as_ref()),
        "Path": path,
        "Args": args,
        "State": self::state(&state, found),
        "Image": &found.image_id,
        "LogPath": &found.log_path,
        "Name": format!("/{}", config.name),
        "RestartCount": state.restart_count,
        "Driver": "overlay2",
        "Platform": "linux",
        "GraphDriver": object! { "Name": "overlay2", "Data": Value::NIL },
        "ExecIDs": Value::list_or_null(Vec::<String>::new()),
        "HostConfig": host_config(&config, &spec),
        "SizeRw": size(summary.size_rw),
        "SizeRootFs": size(summary.size_root_fs),
        "Mounts": found.mounts.iter().map(|mount| self::mount(mount, &spec)).collect::<Vec<_>>(),
        "Config": self::config(&summary, &config, &spec, &image["config"]),
        "NetworkSettings": network_settings(found, &summary.ports, state.pid),
    }
}

fn state(state: &ContainerStateInfo, found: &InspectContainerResponse) -> Value {
    use ContainerStatus::{Paused, Restarting, Running};
    let status = state.status();
    let health = match state.health() {
        Health::None => Value::OMITTED,
        health => object! {
            "Status": health.to_string(),
            "FailingStreak": found.failing_streak,
            "Log": found.health_results.iter().map(health_result).collect::<Vec<_>>(),
        },
    };
    object! {
        "Status": status_name(status),
        "Running": matches!(status, Running | Paused | Restarting),
        "Paused": status == Paused,
        "Restarting": status == Restarting,
        "OOMKilled": state.oom_killed,
        "Dead": false,
        "Pid": state.pid,
        "ExitCode": state.exit_code,
        "Error": &state.error,
        "StartedAt": time(state.started_at.as_ref()),
        "FinishedAt": time(state.finished_at.as_ref()),
        "Health": health,
    }
}

fn health_result(result: &HealthResult) -> Value {
    object! {
        "Start": time(result.started_at.as_ref()),
        "End": time(result.finished_at.as_ref()),
        "ExitCode": result.exit_code,
        "Output": &result.output,
    }
}

fn config(
    summary: &ContainerSummary,
    config: &ContainerConfig,
    spec: &ContainerSpec,
    image: &Json,
) -> Value {
    let list = |name: &str| -> Vec<String> {
        let values = image[name].as_array().into_iter().flatten();
        values.filter_map(|value| value.as_str().map(str::to_owned)).collect()
    };
    let own_or = |own: &str, name: &str| match own {
        "" => image[name].as_str().unwrap_or_default().to_owned(),
        own => own.to_owned(),
    };
    let keys = |name: &str| image[name].as_object().into_iter().flat_map(|map| map.keys().cloned());
    let nothing = || Value::Struct(Vec::new());
    let entrypoint =
        if spec.overrides_command() { spec.command.clone() } else { list("Entrypoint") };
    let cmd = match (spec.overrides_args(), spec.overrides_command()) {
        (true, _) => spec.args.clone(),
        (false, true) => Vec::new(),
        (false, false) => list("Cmd"),
    };
    let listened = config
        .ports
        .iter()
        .chain(&config.exposed)
        .chain(&summary.ports)
        .flat_map(PortSpec::individual_ports);
    let published = listened.map(|port| format!("{}/{}", port.target_port, port.protocol()));
    let exposed: BTreeMap<String, Value> =
        keys("ExposedPorts").chain(published).map(|port| (port, nothing())).collect();
    let anonymous = spec
        .mounts
        .iter()
        .filter(|mount| mount.r#type() == MountType::Volume && mount.source.is_empty());
    let volumes: BTreeMap<String, Value> = keys("Volumes")
        .chain(anonymous.map(|mount| mount.target.clone()))
        .map(|target| (target, nothing()))
        .collect();
    let hostname = match spec.hostname.as_str() {
        "" => summary.id.chars().take(12).collect(),
        own => own.to_owned(),
    };
    let mut labels: BTreeMap<String, String> = image["Labels"]
        .as_object()
        .into_iter()
        .flatten()
        .map(|(name, value)| (name.clone(), value.as_str().unwrap_or_default().to_owned()))
        .collect();
    // Viewers get the labels and ports of the image only from the summary.
    labels.extend(summary.labels.clone());
    labels.extend(spec.labels.clone());
    object! {
        "Hostname": hostname,
        "Domainname": &spec.domainname,
        "User": own_or(&spec.user, "User"),
        "AttachStdin": spec.stdin_once,
        "AttachStdout": !config.unattached_stdout,
        "AttachStderr": !config.unattached_stderr,
        "ExposedPorts": Value::map_or_null(exposed).or_omitted(),
        "Tty": spec.tty,
        "OpenStdin": spec.open_stdin,
        "StdinOnce": spec.stdin_once,
        "Env": environment(&spec.env, list("Env")),
        "Cmd": Value::list_or_null(cmd),
        "Healthcheck": healthcheck(spec.healthcheck.as_ref(), &image["Healthcheck"]),
        "Image": &spec.image,
        "Volumes": Value::map_or_null(volumes),
        "WorkingDir": own_or(&spec.working_dir, "WorkingDir"),
        "Entrypoint": Value::list_or_null(entrypoint),
        "Labels": labels,
        "StopSignal": Value::from(own_or(&spec.stop_signal, "StopSignal")).or_omitted(),
        "StopTimeout": match &spec.stop_grace_period {
            None => Value::OMITTED,
            grace => (nanoseconds(grace.as_ref()) / 1_000_000_000).into(),
        },
    }
}

/// Returns the container's variables, followed by the image's variables that they do not override.
fn environment(own: &[String], image: Vec<String>) -> Vec<String> {
    let name = |entry: &str| entry.split('=').next().unwrap_or_default().to_owned();
    let taken: Vec<String> = own.iter().map(|entry| name(entry)).collect();
    // A bare name unsets the image's variable.
    let set = own.iter().filter(|entry| entry.contains('=')).cloned();
    set.chain(image.into_iter().filter(|entry| !taken.contains(&name(entry)))).collect()
}

/// Returns the container's health check, with unset fields taken from the image.
pub(super) fn healthcheck(own: Option<&HealthCheck>, image: &Json) -> Value {
    let test = own.map(|check| check.test.clone()).unwrap_or_default();
    let of_image = image["Test"].as_array().into_iter().flatten();
    let of_image = of_image.filter_map(|word| word.as_str().map(str::to_owned));
    let test: Vec<String> = if test.is_empty() { of_image.collect() } else { test };
    if test.is_empty() {
        return Value::OMITTED;
    }
    let own = own.cloned().unwrap_or_default();
    let or_images = |own: i64, name: &str| match own {
        0 => Value::from(image[name].as_i64().unwrap_or(0)).or_omitted(),
        set => set.into(),
    };
    let time =
        |own: Option<&shoal_proto::ProtoDuration>, name: &str| or_images(nanoseconds(own), name);
    object! {
        "Test": test,
        "Interval": time(own.interval.as_ref(), "Interval"),
        "Timeout": time(own.timeout.as_ref(), "Timeout"),
        "StartPeriod": time(own.start_period.as_ref(), "StartPeriod"),
        "StartInterval": time(own.start_interval.as_ref(), "StartInterval"),
        "Retries": or_images(own.retries.into(), "Retries"),
    }
}

/// Builds the fields of Docker's `container.HostConfig` that have an equivalent in Shoal.
fn host_config(config: &ContainerConfig, spec: &ContainerSpec) -> Value {
    let limits = spec.limits.clone().unwrap_or_default();
    let log = spec.log.clone().unwrap_or_default();
    let binds = spec.mounts.iter().filter(|mount| !mount.source.is_empty()).map(|mount| {
        let mode_suffix = if mount.read_only { ":ro" } else { "" };
        format!("{}:{}{mode_suffix}", mount.source, mount.target)
    });
    let network = match (spec.network_mode.as_str(), config.networks.first()) {
        ("", None) => "default".to_owned(),
        ("", Some(network)) => network.network.clone(),
        (mode, _) => mode.to_owned(),
    };
    let or = |mode: &str, fallback: &str| {
        if mode.is_empty() { fallback.to_owned() } else { mode.to_owned() }
    };
    let ulimit = |limit: &shoal_proto::v1::Ulimit| {
        object! { "Name": &limit.name, "Hard": limit.hard, "Soft": limit.soft }
    };
    let device = |device: &shoal_proto::v1::Device| {
        let inside = or(&device.container_path, &device.host_path);
        object! {
            "PathOnHost": &device.host_path,
            "PathInContainer": inside,
            "CgroupPermissions": or(&device.access, "rwm"),
        }
    };
    let link = |link: &String| {
        let (alias, other) = link.split_once('=').unwrap_or((link.as_str(), link.as_str()));
        format!("/{other}:/{}/{alias}", config.name)
    };
    let hosts = spec.extra_hosts.iter().map(|host| host.replacen('=', ":", 1));
    object! {
        "Binds": Value::list_or_null(binds.collect::<Vec<_>>()),
        // Mounts are listed in `Binds`, regardless of which flag created them.
        "Mounts": Value::list_or_null(Vec::<String>::new()),
        "VolumesFrom": Value::list_or_null(Vec::<String>::new()),
        "LogConfig": object! { "Type": or(&log.name, "json-file"), "Config": log.options },
        "NetworkMode": network,
        "PortBindings": bindings(&config.ports),
        "RestartPolicy": restart(config.restart.as_ref()),
        "AutoRemove": config.auto_remove,
        "CapAdd": Value::list_or_null(spec.cap_add.clone()),
        "CapDrop": Value::list_or_null(spec.cap_drop.clone()),
        "CgroupnsMode": or(&spec.cgroup_mode, "private"),
        "Dns": spec.dns.clone(),
        "DnsOptions": spec.dns_options.clone(),
        "DnsSearch": spec.dns_search.clone(),
        "ExtraHosts": Value::list_or_null(hosts.collect::<Vec<_>>()),
        "GroupAdd": Value::list_or_null(spec.group_add.clone()),
        "IpcMode": or(&spec.ipc_mode, "private"),
        "Links": Value::list_or_null(spec.links.iter().map(link).collect::<Vec<_>>()),
        "OomScoreAdj": spec.oom_score_adj.unwrap_or(0),
        "PidMode": &spec.pid_mode,
        "Privileged": spec.privileged,
        "PublishAllPorts": config.publish_all,
        "ReadonlyRootfs": spec.read_only,
        "SecurityOpt": Value::list_or_null(spec.security.clone()),
        "UTSMode": &spec.uts_mode,
        "UsernsMode": &spec.userns_mode,
        "ShmSize": if spec.shm_size_bytes == 0 { 64 << 20 } else { spec.shm_size_bytes },
        "Sysctls": spec.sysctls.clone(),
        "ConsoleSize": vec![config.console_rows, config.console_columns],
        "CpuShares": limits.cpu_shares,
        "Memory": limits.memory_bytes,
        "NanoCpus": limits.nano_cpus,
        "CgroupParent": &spec.cgroup_parent,
        "BlkioWeight": limits.block_io.clone().unwrap_or_default().weight,
        "CpuPeriod": limits.cpu_period,
        "CpuQuota": limits.cpu_quota,
        "CpusetCpus": limits.cpuset_cpus,
        "CpusetMems": limits.cpuset_mems,
        "Devices": spec.devices.iter().map(device).collect::<Vec<_>>(),
        "DeviceCgroupRules": Value::list_or_null(spec.device_cgroup_rules.clone()),
        "MemoryReservation": limits.memory_reservation_bytes,
        // Defaults to twice the memory limit.
        "MemorySwap": match limits.memory_swap_bytes {
            0 => limits.memory_bytes.saturating_mul(2),
            set => set,
        },
        "MemorySwappiness": limits.memory_swappiness.map_or(Value::NIL, Value::from),
        "OomKillDisable": limits.oom_kill_disable,
        "PidsLimit": if limits.pids == 0 { Value::NIL } else { limits.pids.into() },
        "Ulimits": Value::list_or_null(spec.ulimits.iter().map(ulimit).collect::<Vec<_>>()),
        "Init": spec.init,
    }
}

fn restart(policy: Option<&ContainerRestartPolicy>) -> Value {
    let policy = policy.copied().unwrap_or_default();
    let name = match policy.condition() {
        ContainerRestart::No => "no",
        ContainerRestart::OnFailure => "on-failure",
        ContainerRestart::Always => "always",
        ContainerRestart::UnlessStopped => "unless-stopped",
    };
    object! { "Name": name, "MaximumRetryCount": policy.max_retries }
}

/// Builds `PortBindings` from the requested ports. An unspecified address or port is an empty
/// string.
fn bindings(ports: &[PortSpec]) -> Value {
    let mut found: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    for port in ports.iter().flat_map(PortSpec::individual_ports) {
        let at = found.entry(format!("{}/{}", port.target_port, port.protocol())).or_default();
        let number = match (port.published_port, port.published_from) {
            (0, 0) => String::new(),
            (0, first) => format!("{first}-{}", port.published_to),
            (number, _) => number.to_string(),
        };
        at.push(object! { "HostIp": &port.host_ip, "HostPort": number });
    }
    found.into()
}

/// Builds `NetworkSettings.Ports`, such as `{"80/tcp": [{"HostIp": "0.0.0.0", "HostPort":
/// "8080"}]}`. Unpublished ports map to null.
fn ports(ports: &[PortSpec]) -> Value {
    let mut found: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    for port in ports.iter().flat_map(PortSpec::individual_ports) {
        let at = found.entry(format!("{}/{}", port.target_port, port.protocol())).or_default();
        if port.published_port != 0 {
            let address = if port.host_ip.is_empty() { "0.0.0.0" } else { &port.host_ip };
            at.push(object! { "HostIp": address, "HostPort": port.published_port.to_string() });
        }
    }
    Value::Map(found.into_iter().map(|(port, at)| (port, Value::list_or_null(at))).collect())
}

pub(super) fn mount(mount: &ContainerMountInfo, spec: &ContainerSpec) -> Value {
    let wanted = spec.mounts.iter().find(|wanted| wanted.target == mount.target);
    let driver = if mount.r#type == "volume" { "local" } else { "" };
    let propagation = match wanted.map(|wanted| wanted.propagation.as_str()) {
        Some("") | None if mount.r#type == "bind" => "rprivate",
        Some(propagation) => propagation,
        None => "",
    };
    object! {
        "Type": &mount.r#type,
        "Name": Value::from(&mount.name).or_omitted(),
        "Source": &mount.source,
        "Destination": &mount.target,
        "Driver": Value::from(driver).or_omitted(),
        "Mode": if mount.read_only { "ro" } else { "" },
        "RW": !mount.read_only,
        "Propagation": propagation,
    }
}

fn network_settings(found: &InspectContainerResponse, published: &[PortSpec], pid: u32) -> Value {
    let first = found.networks.first().cloned().unwrap_or_default();
    let (_, length) = split(&first.address);
    let (_, length6) = split(&first.address6);
    // Only the summary lists the networks `host` and `none`.
    let listed = found.summary.iter().flat_map(|summary| &summary.endpoints);
    let networks =
        listed.chain(&found.networks).map(|network| (network.name.clone(), endpoint(network)));
    object! {
        "Ports": ports(published),
        // A path usable with `nsenter --net=…`.
        "SandboxKey": if pid == 0 { String::new() } else { format!("/proc/{pid}/ns/net") },
        "IPAddress": &found.address,
        "IPPrefixLen": length,
        "Gateway": &found.gateway,
        "GlobalIPv6Address": &found.address6,
        "GlobalIPv6PrefixLen": length6,
        "IPv6Gateway": &found.gateway6,
        "MacAddress": &first.mac_address,
        "Networks": Value::Map(networks.collect()),
    }
}

pub(super) fn endpoint(network: &ContainerNetworkInfo) -> Value {
    let (address, length) = split(&network.address);
    let (address6, length6) = split(&network.address6);
    object! {
        "Aliases": Value::list_or_null(network.aliases.clone()),
        "NetworkID": &network.network_id,
        "Gateway": &network.gateway,
        "IPAddress": address,
        "IPPrefixLen": length,
        "IPv6Gateway": &network.gateway6,
        "GlobalIPv6Address": address6,
        "GlobalIPv6PrefixLen": length6,
        "MacAddress": &network.mac_address,
    }
}

/// Splits CIDR notation into the address and the prefix length, which is 0 if absent.
fn split(cidr: &str) -> (&str, i64) {
    let (address, length) = cidr.split_once('/').unwrap_or((cidr, ""));
    (address, length.parse().unwrap_or(0))
}
