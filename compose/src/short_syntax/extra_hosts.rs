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
                match value.value {
                    Value::List(items) => items
                        .iter()
                        .for_each(|item| host(reader, &key.name, item, item.as_text(), &mut hosts)),
                    Value::Null => host(reader, &key.name, &value, Some(""), &mut hosts),
                    _ => host(reader, &key.name, &value, value.as_text(), &mut hosts),
                }
            }
        }
        Value::List(items) => {
            for item in items {
                let text = item.as_text().unwrap_or_default();
                let Some((name, addresses)) = text.split_once('=').or_else(|| text.split_once(':'))
                else {
                    reader.error(
                        item.location,
                        format!("invalid entry {text:?}: expected NAME=ADDRESS"),
                    );
                    continue;
                };
                for address in addresses.split(',') {
                    host(reader, name, &item, Some(address), &mut hosts);
                }
            }
        }
        other => {
            let rule = format!("expected a mapping or a list, found {}", other.describe());
            return reader.error(node.location, rule);
        }
    }
    node.value = Value::List(hosts);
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
