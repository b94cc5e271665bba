//! Converts a service's container settings to Docker's `swarm.ContainerSpec`.

use shoal_proto::v1::{ContainerSpec, HealthCheck, Mount, MountType, PayloadKind};

use super::nanoseconds;
use crate::{Value, object};

const DEFAULT_FILE_MODE: u32 = 0o444;

fn text(text: &str) -> Value {
    Value::from(text).or_omitted()
}

fn list<T: Into<Value>>(items: impl IntoIterator<Item = T>) -> Value {
    Value::list_or_null(items.into_iter().collect::<Vec<T>>()).or_omitted()
}

/// Omits a struct whose fields are all empty.
fn unless_empty(value: Value) -> Value {
    match &value {
        Value::Struct(fields) if !fields.iter().any(|(_, field)| field.is_true()) => Value::OMITTED,
        _ => value,
    }
}

pub(super) fn container_spec(spec: &ContainerSpec) -> Value {
    let hosts = spec.extra_hosts.iter().filter_map(|entry| entry.split_once('='));
    let ulimits = spec.ulimits.iter().map(|limit| {
        object! { "Name": &limit.name, "Soft": limit.soft, "Hard": limit.hard }
    });
    let grace = spec.stop_grace_period.map(|grace| nanoseconds(Some(&grace)));
    object! {
        "Image": &spec.image,
        "Labels": spec.labels.clone(),
        "Command": list(&spec.command),
        "Args": list(&spec.args),
        "Hostname": text(&spec.hostname),
        "Env": list(&spec.env),
        "Dir": text(&spec.working_dir),
        "User": text(&spec.user),
        "Groups": list(&spec.group_add),
        "Privileges": privileges(spec),
        "StopSignal": text(&spec.stop_signal),
        "TTY": spec.tty,
        "OpenStdin": Value::from(spec.open_stdin).or_omitted(),
        "ReadOnly": spec.read_only,
        "Mounts": spec.mounts.iter().map(mount_spec).collect::<Vec<_>>(),
        "StopGracePeriod": grace.map_or(Value::OMITTED, Value::from),
        "Healthcheck": spec.healthcheck.as_ref().map_or(Value::OMITTED, healthcheck),
        "Hosts": list(hosts.map(|(name, address)| format!("{address} {name}"))),
        "DNSConfig": unless_empty(object! {
            "Nameservers": list(&spec.dns),
            "Search": list(&spec.dns_search),
            "Options": list(&spec.dns_options),
        }),
        "Secrets": references(spec, PayloadKind::Secret, ["SecretID", "SecretName"]),
        "Configs": references(spec, PayloadKind::Config, ["ConfigID", "ConfigName"]),
        "Init": spec.init,
        "Sysctls": spec.sysctls.clone(),
        "CapabilityAdd": list(&spec.cap_add),
        "CapabilityDrop": list(&spec.cap_drop),
        "Ulimits": list(ulimits),
        "OomScoreAdj": Value::from(spec.oom_score_adj.unwrap_or_default()).or_omitted(),
    }
}

fn healthcheck(check: &HealthCheck) -> Value {
    unless_empty(object! {
        "Test": list(&check.test),
        "Interval": nanoseconds(check.interval.as_ref()),
        "Timeout": nanoseconds(check.timeout.as_ref()),
        "StartPeriod": Value::from(nanoseconds(check.start_period.as_ref())).or_omitted(),
        "StartInterval": Value::from(nanoseconds(check.start_interval.as_ref())).or_omitted(),
        "Retries": check.retries,
    })
}

fn privileges(spec: &ContainerSpec) -> Value {
    let option = |prefix| spec.security.iter().find_map(|one| one.strip_prefix::<&str>(prefix));
    unless_empty(object! {
        "SELinuxContext": unless_empty(object! { "Disable": option("label=") == Some("disable") }),
        "Seccomp": match option("seccomp=") {
            None => Value::OMITTED,
            Some("unconfined") => object! { "Mode": "unconfined" },
            Some(profile) => object! { "Mode": "custom", "Profile": Value::Bytes(profile.into()) },
        },
        "AppArmor": match option("apparmor=") {
            Some("unconfined") => object! { "Mode": "disabled" },
            _ => Value::OMITTED,
        },
        "NoNewPrivileges": spec.no_new_privileges,
    })
}

fn references(spec: &ContainerSpec, kind: PayloadKind, [id, name]: [&'static str; 2]) -> Value {
    list(spec.payloads.iter().filter(|used| used.kind() == kind).map(|used| {
        let file = object! {
            "Name": &used.target,
            "UID": used.uid.unwrap_or_default().to_string(),
            "GID": used.gid.unwrap_or_default().to_string(),
            "Mode": if used.mode == 0 { DEFAULT_FILE_MODE } else { used.mode },
        };
        Value::Struct(vec![
            ("File", file),
            (id, (&used.payload_id).into()),
            (name, (&used.name).into()),
        ])
    }))
}

/// Converts a mount to Docker's `mount.Mount`.
pub fn mount_spec(mount: &Mount) -> Value {
    let (kind, key, options) = match mount.r#type() {
        MountType::Volume => ("volume", "VolumeOptions", volume_options(mount)),
        MountType::Bind => ("bind", "BindOptions", bind_options(mount)),
        MountType::Tmpfs => ("tmpfs", "TmpfsOptions", tmpfs_options(mount)),
        MountType::Image => ("image", "ImageOptions", object! { "Subpath": &mount.subpath }),
    };
    Value::Struct(vec![
        ("Type", kind.into()),
        ("Source", (&mount.source).into()),
        ("Target", (&mount.target).into()),
        ("ReadOnly", mount.read_only.into()),
        (key, unless_empty(options)),
    ])
}

fn volume_options(mount: &Mount) -> Value {
    let volume = mount.volume.clone().unwrap_or_default();
    object! {
        "NoCopy": Value::from(mount.no_copy).or_omitted(),
        "Labels": Value::from(volume.labels).or_omitted(),
        "Subpath": text(&mount.subpath),
        "DriverConfig": unless_empty(object! { "Options": volume.options }),
    }
}

fn bind_options(mount: &Mount) -> Value {
    object! {
        "Propagation": text(&mount.propagation),
        "NonRecursive": Value::from(mount.recursive == "disabled").or_omitted(),
        "CreateMountpoint": Value::from(mount.create_host_path).or_omitted(),
        "ReadOnlyNonRecursive": Value::from(mount.recursive == "writable").or_omitted(),
    }
}

fn tmpfs_options(mount: &Mount) -> Value {
    object! {
        "SizeBytes": Value::from(mount.tmpfs_size_bytes).or_omitted(),
        "Mode": Value::from(mount.tmpfs_mode).or_omitted(),
        "Options": list(mount.tmpfs_options.iter().map(|option| list(option.splitn(2, '=')))),
    }
}
