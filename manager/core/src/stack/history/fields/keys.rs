//! Translates the fields and values of specs to their compose notation. The tables name a field by
//! the last parts of its location in the message, and the first match applies.

use super::Class;

/// Compose keys that differ from the field's name. A key continues the path of its parent, unless
/// it starts with a slash. An empty key adds no level.
const KEYS: &[(&str, &str)] = &[
    ("task", ""),
    ("container", ""),
    ("container.command", "entrypoint"),
    ("container.args", "command"),
    ("container.name", "container_name"),
    ("container.env", "environment"),
    ("post_start.env", "environment"),
    ("pre_stop.env", "environment"),
    ("healthcheck.http", "x-shoal-http"),
    ("open_stdin", "stdin_open"),
    ("security", "security_opt"),
    ("no_new_privileges", "security_opt.no-new-privileges"),
    ("pid_mode", "pid"),
    ("ipc_mode", "ipc"),
    ("uts_mode", "uts"),
    ("cgroup_mode", "cgroup"),
    ("dns_options", "dns_opt"),
    ("shm_size_bytes", "shm_size"),
    ("log", "logging"),
    ("log.name", "driver"),
    ("cdi_devices", "devices"),
    ("devices.host_path", "source"),
    ("devices.container_path", "target"),
    ("devices.access", "permissions"),
    ("limits", ""),
    ("limits.memory_bytes", "deploy.resources.limits.memory"),
    ("limits.nano_cpus", "deploy.resources.limits.cpus"),
    ("limits.pids", "deploy.resources.limits.pids"),
    ("memory_swap_bytes", "memswap_limit"),
    ("memory_reservation_bytes", "mem_reservation"),
    ("memory_swappiness", "mem_swappiness"),
    ("cpuset_cpus", "cpuset"),
    ("block_io", "blkio_config"),
    ("read_bytes", "device_read_bps"),
    ("write_bytes", "device_write_bps"),
    ("read_operations", "device_read_iops"),
    ("write_operations", "device_write_iops"),
    ("device_weights", "weight_device"),
    ("reservations", "deploy.resources.reservations"),
    ("reservations.memory_bytes", "memory"),
    ("reservations.nano_cpus", "cpus"),
    ("generic_reservations", "deploy.resources.reservations.generic_resources"),
    ("mounts", "volumes"),
    ("tmpfs_size_bytes", "tmpfs.size"),
    ("tmpfs_mode", "tmpfs.mode"),
    ("tmpfs_options", "tmpfs.options"),
    ("create_host_path", "bind.create_host_path"),
    ("propagation", "bind.propagation"),
    ("relabel", "bind.selinux"),
    ("recursive", "bind.recursive"),
    ("no_copy", "volume.nocopy"),
    ("subpath", "volume.subpath"),
    ("disposable", "x-shoal-disposable"),
    ("shared_storage", "x-shoal-shared"),
    ("mounts.replicas", "x-shoal-replicas"),
    ("volume.options", "driver_opts"),
    ("payload_id", "data"),
    ("payloads.name", "source"),
    ("payloads.env", "x-shoal-env"),
    ("task.restart", "deploy.restart_policy"),
    ("placement", "deploy.placement"),
    ("spread", "preferences.spread"),
    ("strategy", "x-shoal-strategy"),
    ("platforms", "/platform"),
    ("fenced", "x-shoal-fencing"),
    ("priority", "deploy.x-shoal-priority"),
    ("pull", "pull_policy"),
    ("pull_after", "pull_refresh_after"),
    ("networks.address", "ipv4_address"),
    ("networks.address6", "ipv6_address"),
    ("interface", ""),
    ("interface.name", "interface_name"),
    ("gateway_priority", "gw_priority"),
    ("link_local", "link_local_ips"),
    ("published_port", "published"),
    ("proxy_protocol", "x-shoal-proxy-protocol"),
    ("endpoint_mode", "deploy.endpoint_mode"),
    ("update", "deploy.update_config"),
    ("rollback", "deploy.rollback_config"),
    ("progress_deadline", "x-shoal-progress-deadline"),
    ("canary", "x-shoal-canary"),
    ("canary.duration", "for"),
    ("image_update", "x-shoal-image-update"),
    ("image_update.schedule", "schedule"),
    ("backup.schedule", "schedule"),
    ("schedule", "x-shoal-schedule"),
    ("job_timeout", "deploy.x-shoal-timeout"),
    ("cloud_metadata", "x-shoal-cloud-metadata"),
    ("sticky", "x-shoal-sticky"),
    ("unfenced", "x-shoal-fencing"),
    ("routes", "x-shoal-ingress"),
    ("certificate", "tls.secret"),
    ("certificate.name", ""),
    ("routes.key", "tls.key_secret"),
    ("key.name", ""),
    ("ca.name", ""),
    ("basic_auth.name", ""),
    ("mirror_bytes", "x-shoal-mirror"),
    ("backup", "x-shoal-backup"),
    ("backup.repository", ""),
    ("location", "repository"),
    ("options.options", "/driver_opts"),
    ("options.labels", "/labels"),
    ("subnet", "ipam.config.subnet"),
    ("subnet6", "ipam.config[ipv6].subnet"),
    ("gateway", "ipam.config.gateway"),
    ("ip_range", "ipam.config.ip_range"),
    ("aux_addresses", "ipam.config.aux_addresses"),
    ("gateway6", "ipam.config[ipv6].gateway"),
    ("ip_range6", "ipam.config[ipv6].ip_range"),
    ("aux_addresses6", "ipam.config[ipv6].aux_addresses"),
    ("bridge", "driver_opts"),
    ("disable_icc", "com.docker.network.bridge.enable_icc"),
    ("disable_masquerade", "com.docker.network.bridge.enable_ip_masquerade"),
    ("bridge.host_ip", "com.docker.network.bridge.host_binding_ipv4"),
    ("mtu", "driver_opts.com.docker.network.driver.mtu"),
    ("encrypted", "driver_opts.encrypted"),
    ("docker_options", "driver_opts"),
    ("lan", ""),
    ("lan.options", "driver_opts"),
    ("is_template", "template_driver"),
];

/// Enum fields, and the prefixes of their values.
const ENUMS: &[(&str, &str)] = &[
    ("mounts.type", "MOUNT_TYPE_"),
    ("continuous", "CONTINUOUS_BACKUP_"),
    ("mounts.replicas", "VOLUME_REPLICAS_"),
    ("strategy", "PLACEMENT_STRATEGY_"),
    ("pull", "PULL_POLICY_"),
    ("semantics", "SEMANTICS_"),
    ("image_origin", "IMAGE_ORIGIN_"),
    ("image_update.mode", "IMAGE_UPDATE_MODE_"),
    ("ports.protocol", "PORT_PROTOCOL_"),
    ("ports.mode", "PUBLISH_MODE_"),
    ("endpoint_mode", "ENDPOINT_MODE_"),
    ("order", "UPDATE_ORDER_"),
    ("failure_action", "UPDATE_FAILURE_ACTION_"),
    ("concurrency", "CONCURRENCY_POLICY_"),
    ("tls", "ROUTE_TLS_"),
];

/// Fields that no compose key sets directly.
const DERIVED: &[&str] = &[
    "semantics",
    "image_origin",
    "force_update",
    "set_command",
    "set_args",
    "require_successful_start",
    "labels_only",
    "node_id",
    "mounts.external",
    "inherited",
    "payloads.kind",
    "single_target",
];

/// Defaults in compose files that are not the field's zero value.
const DEFAULTS: &[(&str, &str)] = &[
    ("depends_on.required", "true"),
    ("create_host_path", "true"),
    ("routes.path", "/"),
    ("parallelism", "1"),
];

/// Returns whether `name` makes up the last parts of the dotted location `field`.
fn is_named(field: &str, name: &str) -> bool {
    field.strip_suffix(name).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

fn find(table: &[(&str, &'static str)], field: &str) -> Option<&'static str> {
    table.iter().find(|(name, _)| is_named(field, name)).map(|(_, value)| *value)
}

/// Returns the compose key of `field`, unless it equals the field's name.
pub(super) fn compose_key(field: &str) -> Option<&'static str> {
    find(KEYS, field)
}

/// Converts a value from its JSON notation. Different values stay different.
pub(super) fn compose_value(field: &str, text: String) -> String {
    if let Some(name) = find(ENUMS, field).and_then(|prefix| text.strip_prefix(prefix)) {
        return name.to_ascii_lowercase().replace('_', "-");
    }
    match (text.as_str(), text.parse::<u64>()) {
        ("DEPENDENCY_CONDITION_HEALTHY", _) => "service_healthy".to_owned(),
        ("DEPENDENCY_CONDITION_COMPLETED", _) => "service_completed_successfully".to_owned(),
        (_, Ok(nanos)) if is_named(field, "nano_cpus") => (nanos as f64 / 1e9).to_string(),
        (_, Ok(mode)) if is_named(field, "payloads.mode") || is_named(field, "tmpfs_mode") => {
            format!("{mode:04o}")
        }
        (_, Ok(bytes @ 1..)) if field.ends_with("_bytes") || is_named(field, "max_body") => {
            // Use the largest power of 1024 that divides the size, so that nothing is rounded.
            let unit = (bytes.trailing_zeros() / 10).min(3);
            format!("{}{}", bytes >> (10 * unit), ["", "K", "M", "G"][unit as usize])
        }
        _ if ["disable_icc", "disable_masquerade", "unfenced"]
            .iter()
            .any(|name| is_named(field, name)) =>
        {
            // The compose key has the opposite meaning.
            (text != "true").to_string()
        }
        _ if is_named(field, "is_template") => "golang".to_owned(),
        _ => text,
    }
}

/// Returns when a diff shows the value `text` of `field`.
pub(super) fn class(field: &str, text: &str) -> Class {
    if is_named(field, "payload_id") {
        Class::Secret
    } else if DERIVED.iter().any(|name| is_named(field, name)) {
        Class::Derived
    } else if find(DEFAULTS, field) == Some(text) {
        Class::Default
    } else {
        Class::Plain
    }
}
