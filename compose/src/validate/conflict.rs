//! Detects conflicting or incomplete service attributes.

use std::collections::BTreeMap;

use shoal_proto::net::port::syntax::address;

use super::Checker;
use crate::diagnostic::Log;
use crate::syntax_tree::{Node, Value};

pub(super) fn image(_: &Checker<'_>, at: &str, service: &Node, log: &mut Log) {
    let is_set = |name| match service.get(name).map(|node| &node.value) {
        None => false,
        Some(Value::Text(text)) => !text.trim().is_empty(),
        Some(_) => true,
    };
    if service.value != Value::Invalid && !["image", "build", "provider"].into_iter().any(is_set) {
        let rule = "is missing; a service needs an image";
        log.error(service.location, format!("{at}.image: {rule}"));
    }
}

pub(super) fn build(checker: &Checker<'_>, at: &str, service: &Node, log: &mut Log) {
    let Some(build) = service.get("build") else { return };
    let at = format!("{at}.build");
    let file = build.text_of("dockerfile").filter(|name| !name.is_empty());
    if let (Some(inline), Some(_)) = (build.get("dockerfile_inline"), file) {
        log.error(
            inline.location,
            format!("{at}.dockerfile_inline: cannot be combined with dockerfile"),
        );
    }

    for key in build.get("ssh").map(Node::as_list).unwrap_or_default() {
        if let Some(name) = key.as_text().filter(|name| !name.contains(": ") && *name != "default")
        {
            log.error(key.location, format!("{at}.ssh: {name:?} needs a path, as in {name}=./key"));
        }
    }

    let platforms = build.get("platforms").map(Node::as_list).unwrap_or_default();
    if let Some(platform) = service.text_of("platform")
        && !platforms.is_empty()
        && !platforms.iter().any(|listed| listed.as_text() == Some(platform))
    {
        log.error(
            build.location,
            format!("{at}.platforms: must include the service's platform, {platform}"),
        );
    }

    let contexts = build.get("additional_contexts").and_then(Node::as_map).into_iter().flatten();
    for (_, context) in contexts {
        let other = context.as_text().and_then(|text| text.strip_prefix("service:"));
        let services = checker.section("services");
        if let Some(other) = other
            && services.and_then(|all| all.get(other)).and_then(|base| base.get("build")).is_none()
        {
            let rule = format!("{other:?} is not a service with a build section");
            log.error(context.location, format!("{at}.additional_contexts: {rule}"));
        }
    }
}

pub(super) fn network_mode(_: &Checker<'_>, at: &str, service: &Node, log: &mut Log) {
    let networks = service.get("networks").and_then(Node::as_map);
    if let Some(mode) = service.get("network_mode")
        && networks.is_some_and(|networks| !networks.is_empty())
    {
        let rule = "cannot be combined with networks; remove one of them";
        log.error(mode.location, format!("{at}.network_mode: {rule}"));
    }
}

/// Legacy service attributes and the paths of their equivalents under `deploy`.
const LEGACY_ATTRIBUTES: [(&str, &[&str]); 5] = [
    ("scale", &["replicas"]),
    ("cpus", &["resources", "limits", "cpus"]),
    ("mem_limit", &["resources", "limits", "memory"]),
    ("pids_limit", &["resources", "limits", "pids"]),
    ("mem_reservation", &["resources", "reservations", "memory"]),
];

pub(super) fn legacy_attributes(_: &Checker<'_>, at: &str, service: &Node, log: &mut Log) {
    for (name, path) in LEGACY_ATTRIBUTES {
        let deploy = service.get("deploy");
        let other = path.iter().fold(deploy, |node, name| node.and_then(|node| node.get(name)));
        let (Some(legacy), Some(other)) = (service.get(name), other) else { continue };
        // A limit of 0 means unset, but `scale: 0` means zero containers.
        let number = |node: &Node| {
            let number = node.as_text().and_then(|text| text.parse::<f64>().ok());
            number.filter(|number| *number != 0.0 || name == "scale")
        };
        if number(legacy).zip(number(other)).is_some_and(|(legacy, other)| legacy != other) {
            let path = path.join(".");
            let rule = format!("conflicts with deploy.{path}; remove one of them");
            log.error(legacy.location, format!("{at}.{name}: {rule}"));
        }
    }
}

pub(super) fn container_name(_: &Checker<'_>, at: &str, service: &Node, log: &mut Log) {
    let Some(name) = service.get("container_name") else { return };
    let replicas = service.get("deploy").and_then(|deploy| deploy.text_of("replicas"));
    let count = service.text_of("scale").or(replicas).and_then(|text| text.parse::<i64>().ok());
    if count.is_some_and(|count| count > 1) {
        let rule = "cannot be set with multiple replicas; remove it to use the names SERVICE.1, \
             SERVICE.2, etc.";
        log.error(name.location, format!("{at}.container_name: {rule}"));
    }
}

/// Reports duplicate mount targets and negative tmpfs sizes.
pub(super) fn mounts(_: &Checker<'_>, at: &str, service: &Node, log: &mut Log) {
    let mut seen: BTreeMap<&str, &str> = BTreeMap::new();
    for name in ["tmpfs", "volumes"] {
        for mount in service.get(name).map(Node::as_list).unwrap_or_default() {
            let size = mount.get("tmpfs").and_then(|tmpfs| tmpfs.get("size"));
            if let Some(size) =
                size.filter(|size| size.as_text().is_some_and(|text| text.starts_with('-')))
            {
                log.error(size.location, format!("{at}.volumes.tmpfs.size: must not be negative"));
            }

            let text = mount.as_text().map(|text| text.split(':').next().unwrap_or(text));
            let Some(target) = text.or_else(|| mount.text_of("target")) else { continue };
            if let Some(other) = seen.insert(target, name) {
                let rule = format!("duplicate mount target {target:?}, already used in {other}");
                log.error(mount.location, format!("{at}.{name}: {rule}"));
            }
        }
    }
}

pub(super) fn watch(_: &Checker<'_>, at: &str, service: &Node, log: &mut Log) {
    let watched = service.get("develop").and_then(|develop| develop.get("watch"));
    for entry in watched.map(Node::as_list).unwrap_or_default() {
        let Some(action) = entry.text_of("action") else { continue };
        if entry.get("target").is_none() && !matches!(action, "rebuild" | "restart") {
            let rule = format!("is missing; {action} needs a path in the container");
            log.error(entry.location, format!("{at}.develop.watch.target: {rule}"));
        }
    }
}

pub(super) fn health_test(_: &Checker<'_>, at: &str, service: &Node, log: &mut Log) {
    let Some(test) = service.get("healthcheck").and_then(|check| check.get("test")) else { return };
    let words: Vec<&str> = test.as_list().iter().filter_map(Node::as_text).collect();
    if !matches!(words[..], [] | ["CMD" | "CMD-SHELL" | "NONE", ..]) {
        let rule = "expected [\"CMD\", COMMAND…], [\"CMD-SHELL\", LINE], [\"NONE\"] or a string";
        log.error(test.location, format!("{at}.healthcheck.test: {rule}"));
    }
}

/// Validates device requests in `gpus` and `deploy.resources.reservations.devices`.
pub(super) fn devices(_: &Checker<'_>, at: &str, service: &Node, log: &mut Log) {
    let path = ["deploy", "resources", "reservations", "devices"];
    let reserved = path.iter().try_fold(service, |node, name| node.get(name));
    for (at, devices, needs_capabilities) in [
        (format!("{at}.{}", path.join(".")), reserved, true),
        (format!("{at}.gpus"), service.get("gpus"), false),
    ] {
        for device in devices.map(Node::as_list).unwrap_or_default() {
            if needs_capabilities && device.get("capabilities").is_none() {
                let rule = "is missing; expected a list of device capabilities, such as [gpu]";
                log.error(device.location, format!("{at}.capabilities: {rule}"));
            }
            if let (Some(count), Some(_)) = (device.get("count"), device.get("device_ids")) {
                let rule = "cannot be combined with device_ids; remove one of them";
                log.error(count.location, format!("{at}.count: {rule}"));
            }
        }
    }
}

/// Reports the access rules of routes whose key has no value, as when its block is commented out.
pub(super) fn blank_access_rules(_: &Checker<'_>, at: &str, service: &Node, log: &mut Log) {
    let is_empty_list = |node: &Node| matches!(&node.value, Value::List(all) if all.is_empty());
    for route in service.get("x-shoal-ingress").map(Node::as_list).unwrap_or_default() {
        for key in ["allow", "basic_auth", "forward_auth"] {
            // `Node::get` treats null as missing, so look for the key in the mapping itself.
            let has_key = route.as_map().is_some_and(|map| map.get(key).is_some());
            if has_key && route.get(key).is_none_or(is_empty_list) {
                let rule = "has no value and protects nothing; set or remove it";
                log.error(route.location, format!("{at}.x-shoal-ingress: {key} {rule}"));
            }
        }
    }
}

pub(super) fn host_ip(_: &Checker<'_>, at: &str, service: &Node, log: &mut Log) {
    for port in service.get("ports").map(Node::as_list).unwrap_or_default() {
        let Some(node) = port.get("host_ip") else { continue };
        let text = node.as_text().unwrap_or_default();
        if address(text).is_err() {
            log.error(node.location, format!("{at}.ports.host_ip: invalid IP address {text:?}"));
        }
    }
}
