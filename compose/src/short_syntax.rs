//! Expands short syntax to long syntax so that later stages handle only one form. Values already in
//! long syntax are unchanged.

mod extra_hosts;
mod port;
mod route;
mod top_level;
mod volume;

use crate::normalize::Reader;
use crate::syntax_tree::{Key, Map, Node, Value};

pub(crate) use extra_hosts::hosts;
pub(crate) use port::{port_key, ports};
pub(crate) use route::{backend_tls, rate_limit, route_key, routes};
pub(crate) use top_level::{external, volume_resource};
pub(crate) use volume::volume;

/// A function that expands short syntax in place. Invalid input is discarded and reported to the
/// log.
pub(crate) type Expand = fn(&mut Reader<'_>, &mut Node);

/// Expands `[NAME=value, OTHER]` to a mapping. A bare name maps to null.
pub(crate) fn pairs(reader: &mut Reader<'_>, node: &mut Node) {
    match &mut node.value {
        Value::Map(_) | Value::Null | Value::Invalid => {}
        Value::List(items) => {
            let mut entries = Map::new();
            for item in std::mem::take(items) {
                let Some((name, value)) = pair(reader, &item) else { continue };
                entries.insert(Key { location: item.location, name }, Node { value, ..item });
            }
            node.value = Value::Map(entries);
        }
        other => {
            let rule = format!("expected a mapping or a list, found {}", other.describe());
            node.value = Value::Invalid;
            reader.error(node.location, rule);
        }
    }
}

fn pair(reader: &mut Reader<'_>, item: &Node) -> Option<(String, Value)> {
    let Some(text) = item.as_text() else {
        let rule = format!("expected a string such as NAME=value, found {}", item.value.describe());
        reader.error(item.location, rule);
        return None;
    };
    let (name, value) = match text.split_once('=') {
        Some((name, value)) => (name, Value::Text(value.to_owned())),
        None => (text, Value::Null),
    };
    if name.ends_with(char::is_whitespace) {
        reader
            .error(item.location, format!("unexpected space between {:?} and =", name.trim_end()));
        return None;
    }
    Some((name.to_owned(), value))
}

/// Expands a list of names to a mapping whose values come from `entry`.
fn names_to_map(reader: &mut Reader<'_>, node: &mut Node, entry: impl Fn(&Node) -> Value) {
    match &mut node.value {
        Value::Map(_) | Value::Null | Value::Invalid => {}
        Value::List(items) => {
            let mut entries = Map::new();
            for item in std::mem::take(items) {
                let Some(name) = item.as_text().map(str::to_owned) else {
                    let found = item.value.describe();
                    reader.error(item.location, format!("expected a name, found {found}"));
                    continue;
                };
                let value = entry(&item);
                entries.insert(Key { location: item.location, name }, Node { value, ..item });
            }
            node.value = Value::Map(entries);
        }
        other => {
            let rule = format!("expected a mapping or a list, found {}", other.describe());
            node.value = Value::Invalid;
            reader.error(node.location, rule);
        }
    }
}

/// Expands a list of network or model names to a mapping with null values.
pub(crate) fn names(reader: &mut Reader<'_>, node: &mut Node) {
    names_to_map(reader, node, |_| Value::Null);
}

/// Expands `depends_on: [db]` to required `service_started` dependencies.
pub(crate) fn dependencies(reader: &mut Reader<'_>, node: &mut Node) {
    names_to_map(reader, node, |item| {
        let started = Value::Text("service_started".to_owned());
        let entries =
            [("condition".to_owned(), started), ("required".to_owned(), Value::Bool(true))];
        Node::map(item.location, entries).value
    });
}

/// Wraps a single string in a list.
pub(crate) fn wrap_in_list(_: &mut Reader<'_>, node: &mut Node) {
    if let Value::Text(_) = node.value {
        let value = std::mem::replace(&mut node.value, Value::Null);
        node.value = Value::List(vec![Node::new(node.location, value)]);
    }
}

/// Wraps a single string in a list and drops empty items, which result from unset variables.
pub(crate) fn drop_empty_items(reader: &mut Reader<'_>, node: &mut Node) {
    wrap_in_list(reader, node);
    if let Value::List(items) = &mut node.value {
        items.retain(|item| item.as_text() != Some(""));
    }
}

/// Expands a health check string to `["CMD-SHELL", string]`.
pub(crate) fn health_test(_: &mut Reader<'_>, node: &mut Node) {
    if let Value::Text(line) = &node.value {
        let words = ["CMD-SHELL", line].map(|word| Node::text(node.location, word));
        node.value = Value::List(words.into());
    }
}

/// Expands `gpus: all` to a device request.
pub(crate) fn gpus(reader: &mut Reader<'_>, node: &mut Node) {
    if let Value::Text(text) = &node.value {
        if text == "all" {
            node.value = Value::List(vec![Node::map(node.location, [])]);
        } else {
            reader.error(
                node.location,
                format!("invalid value {text:?}: expected all, or a list of devices"),
            );
            node.value = Value::Invalid;
        }
    }
}

/// Replaces `count: all` with -1, which is also the default without `device_ids`.
pub(crate) fn device_request(_: &mut Reader<'_>, node: &mut Node) {
    let location = node.location;
    let Value::Map(entries) = &mut node.value else { return };
    let is_all = match entries.get("count") {
        Some(count) => count.as_text().is_some_and(|text| text.eq_ignore_ascii_case("all")),
        None => !entries.contains_key("device_ids"),
    };
    if is_all {
        let all = Node::new(location, Value::Number("-1".to_owned()));
        entries.insert(Key { location, name: "count".to_owned() }, all);
    }
}

/// Expands a device in the form `SOURCE[:TARGET[:PERMISSIONS]]`.
pub(crate) fn device(reader: &mut Reader<'_>, node: &mut Node) {
    let Value::Text(text) = &node.value else { return };
    let parts: Vec<&str> = text.split(':').collect();
    let (source, target, permissions) = match parts[..] {
        [source] => (source, source, "rwm"),
        [source, target] => (source, target, "rwm"),
        [source, target, permissions] => (source, target, permissions),
        _ => {
            reader.error(
                node.location,
                format!("invalid device {text:?}: expected SOURCE[:TARGET[:PERMISSIONS]]"),
            );
            node.value = Value::Invalid;
            return;
        }
    };
    let entries = [("source", source), ("target", target), ("permissions", permissions)];
    let entries = entries.map(|(name, text)| (name.to_owned(), Value::Text(text.to_owned())));
    node.value = Node::map(node.location, entries).value;
}

/// Returns a secret's path or variable name in the container, used as its merge key.
pub(crate) fn secret_target(node: &Node) -> String {
    target(node, "/run/secrets")
}

/// Returns a config's path or variable name in the container, used as its merge key.
pub(crate) fn config_target(node: &Node) -> String {
    target(node, "")
}

fn target(node: &Node, dir: &str) -> String {
    if let Some(name) = node.text_of("x-shoal-env") {
        // The `=` distinguishes a variable from a file with the same name.
        return format!("{name}=");
    }
    match (node.text_of("target"), node.text_of("source")) {
        (Some(target), _) => target.to_owned(),
        (None, source) => format!("{dir}/{}", source.unwrap_or_default()),
    }
}
