//! Validates top-level resources. A secret or config needs exactly one source, and an external
//! volume accepts no creation options.

use super::Checker;
use crate::diagnostic::Log;
use crate::syntax_tree::{Node, Value};

/// Attributes that supply the data of a secret or config.
const SOURCES: [&str; 3] = ["file", "environment", "content"];

pub(super) fn check(checker: &Checker<'_>, log: &mut Log) {
    for (key, volume) in checker.section("volumes").into_iter().flatten() {
        if volume.is_true("external") {
            external(&format!("volumes.{}", key.name), volume, log);
        }
    }
    for (kind, all) in [
        ("secrets", "file, environment or external"),
        ("configs", "file, environment, content or external"),
    ] {
        for (key, payload) in checker.section(kind).into_iter().flatten() {
            if payload.value != Value::Invalid {
                source(&format!("{kind}.{}", key.name), payload, all, log);
            }
        }
    }
}

fn external(at: &str, volume: &Node, log: &mut Log) {
    for (key, node) in volume.as_map().into_iter().flatten() {
        let name = key.name.as_str();
        let is_allowed = name.starts_with("x-") || matches!(name, "external" | "name");
        if !is_allowed && !matches!(node.value, Value::Null | Value::Invalid) {
            let rule = "cannot be set on an external volume; remove it";
            log.error(node.location, format!("{at}.{name}: {rule}"));
        }
    }
}

fn source(at: &str, payload: &Node, all: &str, log: &mut Log) {
    let sources: Vec<&str> =
        SOURCES.into_iter().filter(|name| payload.get(name).is_some()).collect();
    match sources[..] {
        // A driver supplies the data, or the resource is external.
        [] if payload.get("driver").or(payload.get("external")).is_some() => {}
        [] => log.error(payload.location, format!("{at}: no source specified; expected {all}")),
        [_] => {}
        _ => {
            let several = sources.join(" and ");
            log.error(
                payload.location,
                format!("{at}: {several} are mutually exclusive; set only one"),
            );
        }
    }
}
