//! Checks that everything a service references is defined.

use shoal_proto::spec::namespace::NamespaceMode;

use super::{Checker, report_undefined};
use crate::diagnostic::Log;
use crate::syntax_tree::{Node, SourceLocation};

/// Attributes that can share a namespace with another service.
const NAMESPACES: [&str; 4] = ["network_mode", "ipc", "pid", "uts"];

/// Returns `NAME` if the attribute `namespace` is set to `service:NAME`.
fn namespace_owner<'a>(service: &'a Node, namespace: &str) -> Option<&'a str> {
    NamespaceMode::parse(service.text_of(namespace)?).service()
}

/// Returns the name and location of the attribute that creates an implicit dependency on `other`.
fn implicit_dependency(service: &Node, other: &str) -> Option<(&'static str, SourceLocation)> {
    let is_shared = |name: &&str| namespace_owner(service, name) == Some(other);
    let namespace = NAMESPACES.into_iter().find(is_shared);
    let listed = |name: &'static str| {
        let is_match =
            |item: &&Node| item.as_text().and_then(|text| text.split(':').next()) == Some(other);
        Some((name, service.get(name)?.as_list().iter().find(is_match)?.location))
    };
    let namespace = namespace.and_then(|name| Some((name, service.get(name)?.location)));
    namespace.or_else(|| listed("links")).or_else(|| listed("volumes_from"))
}

/// Reports a reference to a service that is undefined or whose profiles are inactive.
fn report_missing_service(
    checker: &Checker<'_>,
    location: SourceLocation,
    at: &str,
    name: &str,
    log: &mut Log,
) {
    let Some(other) = checker.inactive.get(name) else {
        return report_undefined(
            log,
            location,
            at,
            ("service", name),
            checker.names("services"),
            "",
        );
    };
    let profiles = other.get("profiles").map(Node::as_list).unwrap_or_default().iter();
    let profiles: Vec<&str> = profiles.filter_map(Node::as_text).collect();
    let rule = format!("is disabled; enable its profile (--profile {})", profiles.join(" or "));
    log.error(location, format!("{at}: {name:?} {rule}"));
}

pub(super) fn dependencies(checker: &Checker<'_>, at: &str, service: &Node, log: &mut Log) {
    let dependencies = service.get("depends_on").and_then(Node::as_map).into_iter().flatten();
    for (key, dependency) in dependencies {
        if !checker.has("services", &key.name) && dependency.is_true("required") {
            let (name, location) =
                implicit_dependency(service, &key.name).unwrap_or(("depends_on", key.location));
            report_missing_service(checker, location, &format!("{at}.{name}"), &key.name, log);
        }
    }
}

/// Checks `service:NAME` references in `network_mode`, `ipc`, `pid` and `uts`.
pub(super) fn namespace(checker: &Checker<'_>, at: &str, service: &Node, log: &mut Log) {
    for name in NAMESPACES {
        let (Some(node), Some(other)) = (service.get(name), namespace_owner(service, name)) else {
            continue;
        };
        if !checker.has("services", other) {
            report_missing_service(checker, node.location, &format!("{at}.{name}"), other, log);
        }
    }
}

pub(super) fn networks(checker: &Checker<'_>, at: &str, service: &Node, log: &mut Log) {
    for (key, _) in service.get("networks").and_then(Node::as_map).into_iter().flatten() {
        if !checker.has("networks", &key.name) {
            let rule = "declare it under networks: at the top level";
            let known = checker.names("networks").filter(|name| *name != "default");
            report_undefined(
                log,
                key.location,
                &format!("{at}.networks"),
                ("network", &key.name),
                known,
                rule,
            );
        }
    }
}

pub(super) fn volumes(checker: &Checker<'_>, at: &str, service: &Node, log: &mut Log) {
    for mount in service.get("volumes").map(Node::as_list).unwrap_or_default() {
        if mount.text_of("type") != Some("volume") {
            continue;
        }
        let Some(source) = mount.text_of("source") else { continue };
        if !checker.has("volumes", source) {
            let rule = "declare it under volumes: at the top level, or begin a path with ./";
            let known = checker.names("volumes");
            report_undefined(
                log,
                mount.location,
                &format!("{at}.volumes"),
                ("volume", source),
                known,
                rule,
            );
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
            report_undefined(log, source.location, &at, what, checker.names(kind), &rule);
        }
    }
}

pub(super) fn models(checker: &Checker<'_>, at: &str, service: &Node, log: &mut Log) {
    for (key, _) in service.get("models").and_then(Node::as_map).into_iter().flatten() {
        if !checker.has("models", &key.name) {
            let rule = "declare it under models: at the top level";
            let known = checker.names("models");
            report_undefined(
                log,
                key.location,
                &format!("{at}.models"),
                ("model", &key.name),
                known,
                rule,
            );
        }
    }
}
