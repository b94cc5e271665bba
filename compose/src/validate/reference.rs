//! Checks that everything a service references is defined.

use super::{Checker, unknown};
use crate::diagnostic::Log;
use crate::tree::{Node, Place};

/// Attributes that can share a namespace with another service.
const NAMESPACES: [&str; 4] = ["network_mode", "ipc", "pid", "uts"];

/// Returns `NAME` if the attribute `namespace` is set to `service:NAME`.
fn shared<'a>(service: &'a Node, namespace: &str) -> Option<&'a str> {
    service.text_of(namespace)?.strip_prefix("service:")
}

/// Returns the name and location of the attribute that creates an implicit dependency on `other`.
fn naming(service: &Node, other: &str) -> Option<(&'static str, Place)> {
    let is_shared = |name: &&str| shared(service, name) == Some(other);
    let namespace = NAMESPACES.into_iter().find(is_shared);
    let listed = |name: &'static str| {
        let is_it =
            |item: &&Node| item.as_text().and_then(|text| text.split(':').next()) == Some(other);
        Some((name, service.get(name)?.as_list().iter().find(is_it)?.place))
    };
    let namespace = namespace.and_then(|name| Some((name, service.get(name)?.place)));
    namespace.or_else(|| listed("links")).or_else(|| listed("volumes_from"))
}

/// Reports a reference to a service that is undefined or whose profiles are inactive.
fn absent(checker: &Checker<'_>, place: Place, at: &str, name: &str, log: &mut Log) {
    let Some(other) = checker.inactive.get(name) else {
        return unknown(log, place, at, ("service", name), checker.names("services"), "");
    };
    let profiles = other.get("profiles").map(Node::as_list).unwrap_or_default().iter();
    let profiles: Vec<&str> = profiles.filter_map(Node::as_text).collect();
    let rule = format!("is disabled; enable it with --profile {}", profiles.join(" or "));
    log.error(place, format!("{at}: {name:?} {rule}"));
}

pub(super) fn dependencies(checker: &Checker<'_>, at: &str, service: &Node, log: &mut Log) {
    let dependencies = service.get("depends_on").and_then(Node::as_map).into_iter().flatten();
    for (key, dependency) in dependencies {
        if !checker.has("services", &key.name) && dependency.is_true("required") {
            let (name, place) = naming(service, &key.name).unwrap_or(("depends_on", key.place));
            absent(checker, place, &format!("{at}.{name}"), &key.name, log);
        }
    }
}

/// Checks `service:NAME` references in `network_mode`, `ipc`, `pid` and `uts`.
pub(super) fn namespace(checker: &Checker<'_>, at: &str, service: &Node, log: &mut Log) {
    for name in NAMESPACES {
        let (Some(node), Some(other)) = (service.get(name), shared(service, name)) else {
            continue;
        };
        if !checker.has("services", other) {
            absent(checker, node.place, &format!("{at}.{name}"), other, log);
        }
    }
}

pub(super) fn networks(checker: &Checker<'_>, at: &str, service: &Node, log: &mut Log) {
    for (key, _) in service.get("networks").and_then(Node::as_map).into_iter().flatten() {
        if !checker.has("networks", &key.name) {
            let rule = "declare it under networks: at the top level";
            let known = checker.names("networks").filter(|name| *name != "default");
            unknown(log, key.place, &format!("{at}.networks"), ("network", &key.name), known, rule);
        }
    }
}

pub(super) fn volumes(checker: &Checker<'_>, at: &str, service: &Node, log: &mut Log) {
    for mount in service.get("volumes").map(Node::as_list).unwrap_or_default() {
        let Some(source) =
            mount.text_of("source").filter(|_| mount.text_of("type") == Some("volume"))
        else {
            continue;
        };
        if !checker.has("volumes", source) {
            let rule = "declare it under volumes: at the top level, or begin a path with ./";
            let known = checker.names("volumes");
            unknown(log, mount.place, &format!("{at}.volumes"), ("volume", source), known, rule);
        }
    }
}

/// Checks references to secrets and configs, including build secrets.
pub(super) fn payloads(checker: &Checker<'_>, at: &str, service: &Node, log: &mut Log) {
    let build = service.get("build");
    let build_at = format!("{at}.build");
    for (node, at, kind) in [
        (Some(service), at, "secrets"),
        (Some(service), at, "configs"),
        (build, build_at.as_str(), "secrets"),
    ] {
        let references = node.and_then(|node| node.get(kind)).map(Node::as_list);
        for reference in references.unwrap_or_default() {
            let Some(source) = reference.get("source") else { continue };
            let Some(name) = source.as_text().filter(|name| !checker.has(kind, name)) else {
                continue;
            };
            let rule = format!("declare it under {kind}: at the top level");
            let what = (kind.trim_end_matches('s'), name);
            let at = format!("{at}.{kind}");
            unknown(log, source.place, &at, what, checker.names(kind), &rule);
        }
    }
}

pub(super) fn models(checker: &Checker<'_>, at: &str, service: &Node, log: &mut Log) {
    for (key, _) in service.get("models").and_then(Node::as_map).into_iter().flatten() {
        if !checker.has("models", &key.name) {
            let rule = "declare it under models: at the top level";
            let known = checker.names("models");
            unknown(log, key.place, &format!("{at}.models"), ("model", &key.name), known, rule);
        }
    }
}
