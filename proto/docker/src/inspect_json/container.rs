//! Converts a container to Docker's inspect JSON.

use std::collections::BTreeMap;

use shoal_proto::v1::{
    ContainerMountInfo, ContainerNetworkInfo, ContainerSpec, ContainerStateInfo, ContainerStatus,
    ContainerSummary, Health, HealthResult, InspectContainerResponse, PortSpec,
};

use super::time;
use crate::mapping::container::{self as mapping, IdForm};
use crate::status::status_name;
use crate::{Value, object};

/// Converts a container to Docker's `types.ContainerJSON`.
pub fn container(found: &InspectContainerResponse, ids: IdForm) -> Value {
    let summary = found.summary();
    let spec = found.config().spec();
    let (config, host_config) = mapping::show(found, ids);
    let state = summary.state.clone().unwrap_or_default();
    let mut args = found.args.clone();
    let path = if args.is_empty() { String::new() } else { args.remove(0) };

    let etc_file = |name: &str| match found.etc_dir.as_str() {
        "" => String::new(),
        dir => format!("{dir}/{name}"),
    };
    let size = |bytes: Option<u64>| bytes.map_or(Value::OMITTED, Value::from);

    object! {
        "Id": ids.id(&summary.id),
        "Created": time(summary.created_at.as_ref()),
        "Path": path,
        "Args": args,
        "State": self::state(&state, found),
        "Image": &found.image_id,
        "ResolvConfPath": etc_file("resolv.conf"),
        "HostnamePath": etc_file("hostname"),
        "HostsPath": etc_file("hosts"),
        "LogPath": &found.log_path,
        "Name": format!("/{}", found.config().name),
        "RestartCount": state.restart_count,
        "Driver": "overlay2",
        "Platform": "linux",
        "GraphDriver": object! { "Name": "overlay2", "Data": Value::NIL },
        "ExecIDs": Value::list_or_null(found.exec_ids.clone()),
        "HostConfig": host_config,
        "SizeRw": size(summary.size_rw),
        "SizeRootFs": size(summary.size_root_fs),
        "Mounts": found.mounts.iter().map(|mount| self::mount(mount, spec)).collect::<Vec<_>>(),
        "Config": config,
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

/// Builds `NetworkSettings.Ports`, such as `{"80/tcp": [{"HostIp": "0.0.0.0", "HostPort":
/// "8080"}]}`. Unpublished ports map to null.
fn ports(ports: &[PortSpec]) -> Value {
    let mut found: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    for port in ports.iter().flat_map(PortSpec::individual_ports) {
        let bindings =
            found.entry(format!("{}/{}", port.target_port, port.protocol())).or_default();
        if port.published_port != 0 {
            let address = if port.host_ip.is_empty() { "0.0.0.0" } else { &port.host_ip };
            bindings
                .push(object! { "HostIp": address, "HostPort": port.published_port.to_string() });
        }
    }
    Value::Map(
        found.into_iter().map(|(port, bindings)| (port, Value::list_or_null(bindings))).collect(),
    )
}

pub(super) fn mount(mount: &ContainerMountInfo, spec: &ContainerSpec) -> Value {
    let requested = spec.mounts.iter().find(|requested| requested.target == mount.target);
    let driver = if mount.r#type == "volume" { "local" } else { "" };
    let propagation = match requested.map(|requested| requested.propagation.as_str()) {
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
    let listed = &found.summary().endpoints;
    let all = listed.iter().chain(&found.networks);
    let mut networks: BTreeMap<_, _> = all
        .map(|attachment| (attachment.name.clone(), endpoint(attachment, found.summary())))
        .collect();
    for (network, requested) in listed.iter().zip(&found.config().networks) {
        if let Some(Value::Struct(fields)) = networks.get_mut(&network.name) {
            let hostname = &found.config().spec().hostname;
            fields.extend(mapping::network::show(requested, found.summary(), hostname));
        }
    }

    object! {
        "Ports": ports(published),
        "SandboxID": runtime_id(found.summary(), "sandbox"),
        // A path usable with `nsenter --net=…`.
        "SandboxKey": if pid == 0 { String::new() } else { format!("/proc/{pid}/ns/net") },
        "IPAddress": &found.address,
        "IPPrefixLen": length,
        "Gateway": &found.gateway,
        "GlobalIPv6Address": &found.address6,
        "GlobalIPv6PrefixLen": length6,
        "IPv6Gateway": &found.gateway6,
        "MacAddress": &first.mac_address,
        "Networks": networks,
    }
}

/// Returns the ID of a part that exists only while the container has a process.
fn runtime_id(container: &ContainerSummary, part: &str) -> String {
    let has_process = container.state.as_ref().is_some_and(|state| state.pid != 0);
    if has_process { super::derived_id(&container.id, part) } else { String::new() }
}

pub(super) fn endpoint(network: &ContainerNetworkInfo, container: &ContainerSummary) -> Value {
    let (address, length) = split(&network.address);
    let (address6, length6) = split(&network.address6);
    object! {
        "Aliases": Value::list_or_null(network.aliases.clone()),
        "NetworkID": &network.network_id,
        "EndpointID": runtime_id(container, &network.network_id),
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
