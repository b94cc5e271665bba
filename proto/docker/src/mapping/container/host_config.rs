//! Maps Docker's `container.HostConfig`, except for the settings that can be updated.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::Deserialize;
use serde_json::Value as Json;
use shoal_proto::spec::selinux;
use shoal_proto::v1::{self, LogDriver, MountType};

use super::{Reference, ReferenceKind, ports};
use crate::api_json::is_empty;
use crate::mapping::field::{Field, Settings, field, store, value};
use crate::mapping::mount::{self, Mount};
use crate::mapping::{list, optional, read_oom_score, read_ulimits};
use crate::mount as short_mount;
use crate::request::{RequestError, Result};
use crate::{Value, object};

/// Maximum `Count` of a device request.
const MAX_GPUS: i64 = 64;
const DEFAULT_SHM_BYTES: i64 = 64 << 20;

/// The paths that Docker and Shoal hide from a container by default.
pub(crate) const MASKED_PATHS: [&str; 12] = [
    "/proc/asound",
    "/proc/acpi",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/sys/firmware",
    "/sys/devices/virtual/powercap",
];
/// The paths that Docker and Shoal make read-only by default.
pub(crate) const READONLY_PATHS: [&str; 5] =
    ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

pub(super) const FIELDS: &[Field] = &[
    Field::new("Binds", show_binds, read_binds).repeated(),
    Field::input("Tmpfs", read_tmpfs).repeated(),
    Field::new("Mounts", show_mounts, read_mounts).repeated(),
    // Inherited mounts are listed like the container's own.
    Field::new("VolumesFrom", |_| Value::list_or_null(Vec::<String>::new()), read_volumes_from)
        .repeated(),
    Field::input("VolumeDriver", |_, json| mount::check_driver(&value::<String>(json)?)).repeated(),
    field!("LogConfig", spec.log, show_log, read_log),
    Field::new("NetworkMode", show_network_mode, |to, json| {
        store(&mut to.pending.network_mode, json, Ok)
    }),
    field!("PortBindings", config.ports, ports::show_bindings, ports::read_bindings),
    field!("AutoRemove", config.auto_remove),
    field!("Annotations", spec.annotations, optional).repeated(),
    field!("CapAdd", spec.cap_add, Value::list_or_null),
    field!("CapDrop", spec.cap_drop, Value::list_or_null),
    field!("CgroupnsMode", spec.cgroup_mode, |mode| text_or(&mode, "private")),
    field!("Dns", spec.dns),
    field!("DnsOptions", spec.dns_options),
    field!("DnsSearch", spec.dns_search),
    field!("ExtraHosts", spec.extra_hosts, show_extra_hosts, read_extra_hosts),
    field!("GroupAdd", spec.group_add, Value::list_or_null),
    field!("IpcMode", spec.ipc_mode, |mode| text_or(&mode, "private")),
    Field::new("Links", show_links, read_links),
    field!("OomScoreAdj", spec.oom_score_adj, |score| score.unwrap_or(0).into(), read_oom_score),
    field!("PidMode", spec.pid_mode),
    field!("Privileged", spec.privileged),
    field!("PublishAllPorts", config.publish_all),
    field!("ReadonlyRootfs", spec.read_only),
    field!("SecurityOpt", spec.security, Value::list_or_null, read_security).repeated(),
    Field::input("MaskedPaths", |to, json| store(&mut to.pending.masked_paths, json, Ok))
        .repeated(),
    Field::input("ReadonlyPaths", |to, json| store(&mut to.pending.readonly_paths, json, Ok))
        .repeated(),
    field!("UTSMode", spec.uts_mode),
    field!("UsernsMode", spec.userns_mode),
    field!("ShmSize", spec.shm_size_bytes, show_shm_size),
    field!("Sysctls", spec.sysctls),
    Field::new("ConsoleSize", show_console_size, read_console_size),
    field!("CgroupParent", spec.cgroup_parent),
    field!("Devices", spec.devices, show_devices, read_devices),
    field!("DeviceCgroupRules", spec.device_cgroup_rules, Value::list_or_null),
    field!("DeviceRequests", spec.cdi_devices, show_cdi_devices, read_cdi_devices).repeated(),
    field!("Ulimits", spec.ulimits, show_ulimits, read_ulimits),
    field!("Init", spec.init),
    Field::input("Runtime", check_runtime).repeated(),
    Field::input("Isolation", check_isolation).repeated(),
    Field::ignored("ContainerIDFile").repeated(),
];

/// Applies the rules that span several fields.
pub(super) fn finish(Settings { spec, pending, .. }: &mut Settings) -> Result<()> {
    selinux::check(spec).map_err(RequestError::invalid)?;
    selinux::drop_unused_relabeling(spec);

    for mount in &spec.mounts {
        let source = &mount.source;
        match mount.r#type() {
            MountType::Volume => {
                short_mount::check_volume_name(source).map_err(RequestError::invalid)?;
            }
            MountType::Bind if !source.starts_with('/') => {
                return Err(RequestError::invalid(format!(
                    "invalid mount path {source:?}: it must be absolute"
                )));
            }
            _ => {}
        }
    }

    // Only two settings are supported: the default paths, and no paths at all.
    match (pending.masked_paths.as_deref(), pending.readonly_paths.as_deref()) {
        (None, None) => {}
        (Some(masked), Some(readonly)) if masked == MASKED_PATHS && readonly == READONLY_PATHS => {}
        (Some([]), Some([])) => spec.security.push("systempaths=unconfined".to_owned()),
        _ => {
            return Err(RequestError::unsupported(
                "custom MaskedPaths and ReadonlyPaths",
                "omit both for the defaults, or leave both empty to expose all paths",
            ));
        }
    }
    Ok(())
}

/// Copies the unset fields for which dockerd shows whether the request had null or an empty value.
pub(super) fn empty_fields(request: &Json) -> Json {
    let list_names = "CapAdd CapDrop DeviceCgroupRules Devices Dns DnsOptions DnsSearch ExtraHosts \
        GroupAdd PortBindings Ulimits";
    let sent = |name: &'static str| (name, crate::request::field(request, name));
    let lists = list_names.split(' ').map(sent).filter(|(_, value)| !value.is_string());
    let init = Some(sent("Init")).filter(|(_, value)| value.is_boolean());

    let empty = lists.chain(init).filter(|(_, value)| is_empty(value));
    empty.map(|(name, value)| (name, value.clone())).collect()
}

fn text_or(text: &str, fallback: &str) -> Value {
    Value::from(if text.is_empty() { fallback } else { text })
}

/// Returns a mount in the notation of `Binds`, unless that would lose options.
fn short_notation(mount: &v1::Mount) -> Option<String> {
    let mode = match (mount.read_only, mount.relabel.as_str()) {
        (false, "") => String::new(),
        (true, "") => ":ro".to_owned(),
        (false, relabel) => format!(":{relabel}"),
        (true, relabel) => format!(":ro,{relabel}"),
    };
    let short = format!("{}:{}{mode}", mount.source, mount.target);
    let parsed = short_mount::volume(&short).ok()?;
    let is_lossless = mount::show(&parsed).to_json() == mount::show(mount).to_json();
    is_lossless.then_some(short)
}

fn show_binds(from: &Settings) -> Value {
    // Anonymous volumes are in `Config.Volumes`.
    let named = from.spec.mounts.iter().filter(|mount| !mount.source.is_empty());
    Value::list_or_null(named.filter_map(short_notation).collect::<Vec<_>>())
}

fn read_binds(to: &mut Settings, json: &Json) -> Result<()> {
    for text in value::<Vec<String>>(json)? {
        to.spec.mounts.push(short_mount::volume(&text).map_err(RequestError::invalid)?);
    }
    Ok(())
}

fn read_tmpfs(to: &mut Settings, json: &Json) -> Result<()> {
    for (target, options) in value::<BTreeMap<String, String>>(json)? {
        to.spec.mounts.push(short_mount::tmpfs(&target, &options).map_err(RequestError::invalid)?);
    }
    Ok(())
}

fn show_mounts(from: &Settings) -> Value {
    let long = from.spec.mounts.iter().filter(|mount| short_notation(mount).is_none());
    Value::list_or_null(long.map(mount::show).collect::<Vec<_>>())
}

fn read_mounts(to: &mut Settings, json: &Json) -> Result<()> {
    for mount in value::<Vec<Mount>>(json)? {
        to.spec.mounts.push(mount.into_proto()?);
    }
    Ok(())
}

fn read_volumes_from(to: &mut Settings, json: &Json) -> Result<()> {
    for text in value::<Vec<String>>(json)? {
        let (name, read_only) = short_mount::volumes_from(&text).map_err(RequestError::invalid)?;
        let kind = ReferenceKind::Volumes { read_only };
        to.pending.references.push(Reference { container: name.to_owned(), kind });
    }
    Ok(())
}

fn show_links(from: &Settings) -> Value {
    let link = |link: &String| {
        let (alias, other) = link.split_once('=').unwrap_or((link.as_str(), link.as_str()));
        format!("/{other}:/{}/{alias}", from.config.name)
    };
    Value::list_or_null(from.spec.links.iter().map(link).collect())
}

/// Reads `OTHER[:ALIAS]`, or `/OTHER:/OWN/ALIAS` as in an inspect response.
fn read_links(to: &mut Settings, json: &Json) -> Result<()> {
    for text in value::<Vec<String>>(json)? {
        let (name, alias) = text.split_once(':').unwrap_or((&text, &text));
        let alias = alias.rsplit('/').next().unwrap_or(alias).to_owned();
        // The target of an inspected link may be gone, which must not fail the recreation.
        if let Some(name) = name.strip_prefix('/') {
            to.spec.links.push(format!("{alias}={name}"));
            continue;
        }
        let kind = ReferenceKind::Link { alias };
        to.pending.references.push(Reference { container: name.to_owned(), kind });
    }
    Ok(())
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct LogConfig {
    r#type: String,
    config: BTreeMap<String, String>,
}

fn show_log(log: Option<LogDriver>) -> Value {
    let log = log.unwrap_or_default();
    object! { "Type": text_or(&log.name, "json-file"), "Config": log.options }
}

fn read_log(log: LogConfig) -> Result<Option<LogDriver>> {
    let log = LogDriver { name: log.r#type, options: log.config };
    Ok(Some(log).filter(|log| *log != LogDriver::default()))
}

fn show_network_mode(from: &Settings) -> Value {
    let first = from.config.networks.first().map_or("default", |first| &first.network);
    let primary = from.config.primary_network.as_str();
    text_or(&from.spec.network_mode, if primary.is_empty() { first } else { primary })
}

fn show_extra_hosts(hosts: Vec<String>) -> Value {
    Value::list_or_null(hosts.iter().map(|host| host.replacen('=', ":", 1)).collect())
}

fn read_extra_hosts(hosts: Vec<String>) -> Result<Vec<String>> {
    hosts.iter().map(|host| extra_host(host)).collect()
}

/// Converts `NAME:ADDRESS` to the native `NAME=ADDRESS`.
fn extra_host(text: &str) -> Result<String> {
    let (name, address) = text.split_once([':', '=']).unwrap_or_default();
    let address = address.trim_matches(['[', ']']);
    let is_address = address == "host-gateway" || address.parse::<IpAddr>().is_ok();
    if name.is_empty() || name.contains(char::is_whitespace) || !is_address {
        return Err(RequestError::invalid(format!(
            "invalid extra host {text:?}: expected NAME:ADDRESS"
        )));
    }
    Ok(format!("{name}={address}"))
}

fn read_security(mut options: Vec<String>) -> Result<Vec<String>> {
    // These name Docker's default profiles, whose equivalents apply anyway.
    options.retain(|option| {
        !["seccomp=builtin", "apparmor=docker-default"].contains(&option.as_str())
    });
    Ok(options)
}

fn show_shm_size(bytes: i64) -> Value {
    Value::Int(if bytes == 0 { DEFAULT_SHM_BYTES } else { bytes })
}

fn show_console_size(from: &Settings) -> Value {
    vec![from.config.console_rows, from.config.console_columns].into()
}

fn read_console_size(to: &mut Settings, json: &Json) -> Result<()> {
    let size: Vec<u32> = value(json)?;
    to.config.console_rows = size.first().copied().unwrap_or(0);
    to.config.console_columns = size.get(1).copied().unwrap_or(0);
    Ok(())
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Device {
    path_on_host: String,
    path_in_container: String,
    cgroup_permissions: String,
}

fn show_devices(devices: Vec<v1::Device>) -> Value {
    let device = |device: &v1::Device| {
        object! {
            "PathOnHost": &device.host_path,
            "PathInContainer": text_or(&device.container_path, &device.host_path),
            "CgroupPermissions": text_or(&device.access, "rwm"),
        }
    };
    Value::List(devices.iter().map(device).collect())
}

fn read_devices(devices: Vec<Device>) -> Result<Vec<v1::Device>> {
    let device = |device: Device| v1::Device {
        host_path: device.path_on_host,
        container_path: device.path_in_container,
        access: device.cgroup_permissions,
    };
    Ok(devices.into_iter().map(device).collect())
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct DeviceRequest {
    driver: String,
    count: i64,
    device_ids: Vec<String>,
    capabilities: Vec<Vec<String>>,
}

fn show_cdi_devices(names: Vec<String>) -> Value {
    list((!names.is_empty()).then(|| object! { "Driver": "cdi", "DeviceIDs": names }))
}

/// Returns the CDI names of the requested devices. The node determines the vendor of a GPU.
fn read_cdi_devices(requests: Vec<DeviceRequest>) -> Result<Vec<String>> {
    let mut names = Vec::new();
    let mut gpu_count = 0;
    for request in requests {
        let is_gpu = request.driver == "nvidia"
            || request.capabilities.iter().flatten().any(|capability| capability == "gpu");
        if request.driver == "cdi" {
            names.extend(request.device_ids);
        } else if !is_gpu || request.count > MAX_GPUS {
            return Err(RequestError::unsupported(
                "this device request",
                "request CDI devices by name",
            ));
        } else if request.count < 0 {
            names.push("gpu=all".to_owned());
        } else {
            names.extend(request.device_ids.iter().map(|id| format!("gpu={id}")));
            gpu_count = request.count.max(gpu_count);
        }
    }

    names.extend((0..gpu_count).map(|index| format!("gpu={index}")));
    Ok(names)
}

fn show_ulimits(limits: Vec<v1::Ulimit>) -> Value {
    let ulimit = |limit: &v1::Ulimit| {
        object! { "Name": &limit.name, "Hard": limit.hard, "Soft": limit.soft }
    };
    Value::list_or_null(limits.iter().map(ulimit).collect())
}

fn check_runtime(_: &mut Settings, json: &Json) -> Result<()> {
    match value::<String>(json)?.as_str() {
        "" | "runc" | "io.containerd.runc.v2" | "shoal" => Ok(()),
        other => Err(RequestError::unsupported(
            &format!("the runtime {other:?}"),
            "use the default runtime, and --gpus for GPUs",
        )),
    }
}

fn check_isolation(_: &mut Settings, json: &Json) -> Result<()> {
    match value::<String>(json)?.as_str() {
        "" | "default" => Ok(()),
        _ => Err(RequestError::unsupported("HostConfig.Isolation", "use the default isolation")),
    }
}
