//! Normalizes the forms of `extra_hosts:`.

use crate::normalize::Reader;
use crate::syntax_tree::{Node, Value};

/// Expands `NAME:ADDRESS`, `NAME=ADDRESS,ADDRESS` and mappings to one `NAME=ADDRESS` item per
/// address.
pub(crate) fn hosts(reader: &mut Reader<'_>, node: &mut Node) {
    let mut hosts = Vec::new();
    match std::mem::replace(&mut node.value, Value::Invalid) {
        Value::Null => {
            node.value = Value::Null;
            return;
        }
        Value::Invalid => return,
        Value::Map(entries) => {
            for (key, value) in entries {
                mapping_entry(reader, &key.name, &value, &mut hosts);
            }
        }
        Value::List(items) => {
            for item in items {
                list_item(reader, &item, &mut hosts);
            }
        }
        other => {
            let rule = format!("expected a mapping or a list, found {}", other.describe());
            return reader.error(node.location, rule);
        }
    }
    node.value = Value::List(hosts);
}

/// Expands `NAME: ADDRESS` or `NAME: [ADDRESS, ADDRESS]`.
fn mapping_entry(reader: &mut Reader<'_>, name: &str, value: &Node, hosts: &mut Vec<Node>) {
    match &value.value {
        Value::List(items) => {
            for item in items {
                host(reader, name, item, item.as_text(), hosts);
            }
        }
        Value::Null => host(reader, name, value, Some(""), hosts),
        _ => host(reader, name, value, value.as_text(), hosts),
    }
}

/// Expands `NAME:ADDRESS` or `NAME=ADDRESS,ADDRESS`.
fn list_item(reader: &mut Reader<'_>, item: &Node, hosts: &mut Vec<Node>) {
    let text = item.as_text().unwrap_or_default();
    let Some((name, addresses)) = text.split_once('=').or_else(|| text.split_once(':')) else {
        return reader
            .error(item.location, format!("invalid entry {text:?}: expected NAME=ADDRESS"));
    };
    for address in addresses.split(',') {
        host(reader, name, item, Some(address), hosts);
    }
}

fn host(
    reader: &mut Reader<'_>,
    name: &str,
    node: &Node,
    address: Option<&str>,
    hosts: &mut Vec<Node>,
) {
    let Some(address) = address else {
        let found = node.value.describe();
        return reader
            .error(node.location, format!("expected an address for {name}, found {found}"));
    };
    if name.is_empty() || name.contains([':', '=']) {
        return reader.error(node.location, format!("invalid hostname {name:?}"));
    }
    let bare = address.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    hosts.push(Node::text(node.location, format!("{name}={}", bare.unwrap_or(address))));
}
