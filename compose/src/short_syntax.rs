//! Short forms: each function here makes the long form of one, so that everything after it knows one
//! form alone. What is in the long form already stays as it is.

mod extra_hosts;
mod port;
mod top_level;
mod volume;

use crate::normalize::Reader;
use crate::tree::{Key, Map, Node, Value};

pub(crate) use extra_hosts::hosts;
pub(crate) use port::{PortError, address, port_key, ports, protocol, range};
pub(crate) use top_level::{external, volume_resource};
pub(crate) use volume::volume;

/// Makes the long form in place. Where that can't be done, nothing is left and the log says why.
pub(crate) type Expand = fn(&mut Reader<'_>, &mut Node);

/// `[NAME=value, OTHER]` as a mapping; a name alone has nothing.
pub(crate) fn pairs(reader: &mut Reader<'_>, node: &mut Node) {
    match &mut node.value {
        Value::Map(_) | Value::Null | Value::Wrong => {}
        Value::List(items) => {
            let mut entries = Map::new();
            for item in std::mem::take(items) {
                let Some((name, value)) = pair(reader, &item) else { continue };
                entries.insert(Key { place: item.place, name }, Node { value, ..item });
            }
            node.value = Value::Map(entries);
        }
        other => {
            let rule = format!("want a mapping or a list, found {}", other.describe());
            node.value = Value::Wrong;
            reader.refuse(node.place, rule);
        }
    }
}

fn pair(reader: &mut Reader<'_>, item: &Node) -> Option<(String, Value)> {
    let Some(text) = item.as_text() else {
        let rule = format!("want a text such as NAME=value, found {}", item.value.describe());
        reader.refuse(item.place, rule);
        return None;
    };
    let (name, value) = match text.split_once('=') {
        Some((name, value)) => (name, Value::Text(value.to_owned())),
        None => (text, Value::Null),
    };
    if name.ends_with(char::is_whitespace) {
        reader.refuse(item.place, format!("there is a space between {:?} and =", name.trim_end()));
        return None;
    }
    Some((name.to_owned(), value))
}

/// `[one, other]` as a mapping in which each has what `entry` says.
fn named(reader: &mut Reader<'_>, node: &mut Node, entry: impl Fn(&Node) -> Value) {
    match &mut node.value {
        Value::Map(_) | Value::Null | Value::Wrong => {}
        Value::List(items) => {
            let mut entries = Map::new();
            for item in std::mem::take(items) {
                let Some(name) = item.as_text().map(str::to_owned) else {
                    let found = item.value.describe();
                    reader.refuse(item.place, format!("want a name, found {found}"));
                    continue;
                };
                let value = entry(&item);
                entries.insert(Key { place: item.place, name }, Node { value, ..item });
            }
            node.value = Value::Map(entries);
        }
        other => {
            let rule = format!("want a mapping or a list, found {}", other.describe());
            node.value = Value::Wrong;
            reader.refuse(node.place, rule);
        }
    }
}

/// Networks and models of a service.
pub(crate) fn names(reader: &mut Reader<'_>, node: &mut Node) {
    named(reader, node, |_| Value::Null);
}

/// `depends_on: [db]`
pub(crate) fn dependencies(reader: &mut Reader<'_>, node: &mut Node) {
    named(reader, node, |item| {
        let started = Value::Text("service_started".to_owned());
        let entries =
            [("condition".to_owned(), started), ("required".to_owned(), Value::Bool(true))];
        Node::map(item.place, entries).value
    });
}

/// One alone is a list of one.
pub(crate) fn alone(_: &mut Reader<'_>, node: &mut Node) {
    if let Value::Text(_) = node.value {
        let value = std::mem::replace(&mut node.value, Value::Null);
        node.value = Value::List(vec![Node::new(node.place, value)]);
    }
}

/// A variable that is not set is no item.
pub(crate) fn present(reader: &mut Reader<'_>, node: &mut Node) {
    alone(reader, node);
    if let Value::List(items) = &mut node.value {
        items.retain(|item| item.as_text() != Some(""));
    }
}

/// `curl -f localhost` is for a shell.
pub(crate) fn health_test(_: &mut Reader<'_>, node: &mut Node) {
    if let Value::Text(line) = &node.value {
        let words = ["CMD-SHELL", line].map(|word| Node::text(node.place, word));
        node.value = Value::List(words.into());
    }
}

/// `gpus: all`
pub(crate) fn gpus(reader: &mut Reader<'_>, node: &mut Node) {
    if let Value::Text(text) = &node.value {
        if text == "all" {
            node.value = Value::List(vec![Node::map(node.place, [])]);
        } else {
            reader
                .refuse(node.place, format!("{text:?} is unknown; want all, or a list of devices"));
            node.value = Value::Wrong;
        }
    }
}

/// `count: all`, which is also meant where nothing is said, is -1.
pub(crate) fn device_request(_: &mut Reader<'_>, node: &mut Node) {
    let place = node.place;
    let Value::Map(entries) = &mut node.value else { return };
    let is_all = match entries.get("count") {
        Some(count) => count.as_text().is_some_and(|text| text.eq_ignore_ascii_case("all")),
        None => !entries.contains_key("device_ids"),
    };
    if is_all {
        let all = Node::new(place, Value::Number("-1".to_owned()));
        entries.insert(Key { place, name: "count".to_owned() }, all);
    }
}

/// `SOURCE[:TARGET[:PERMISSIONS]]`
pub(crate) fn device(reader: &mut Reader<'_>, node: &mut Node) {
    let Value::Text(text) = &node.value else { return };
    let parts: Vec<&str> = text.split(':').collect();
    let (source, target, permissions) = match parts[..] {
        [source] => (source, source, "rwm"),
        [source, target] => (source, target, "rwm"),
        [source, target, permissions] => (source, target, permissions),
        _ => {
            reader.refuse(node.place, format!("{text:?} is not SOURCE[:TARGET[:PERMISSIONS]]"));
            node.value = Value::Wrong;
            return;
        }
    };
    let entries = [("source", source), ("target", target), ("permissions", permissions)];
    let entries = entries.map(|(name, text)| (name.to_owned(), Value::Text(text.to_owned())));
    node.value = Node::map(node.place, entries).value;
}

/// Where a secret is in the container.
pub(crate) fn secret_target(node: &Node) -> String {
    target(node, "/run/secrets")
}

/// Where a config is in the container.
pub(crate) fn config_target(node: &Node) -> String {
    // A variable of that name may be beside a file of that name.
    node.text_of("x-shoal-env").map_or_else(|| target(node, ""), |name| format!("{name}="))
}

fn target(node: &Node, folder: &str) -> String {
    match (node.text_of("target"), node.text_of("source")) {
        (Some(target), _) => target.to_owned(),
        (None, source) => format!("{folder}/{}", source.unwrap_or_default()),
    }
}
