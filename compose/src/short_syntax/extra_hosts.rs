//! `extra_hosts:`, in all its forms.

use crate::normalize::Reader;
use crate::tree::{Node, Value};

/// `NAME=ADDRESS` for each address: from `NAME:ADDRESS`, `NAME=ONE,OTHER`, and mappings.
pub(crate) fn hosts(reader: &mut Reader<'_>, node: &mut Node) {
    let mut hosts = Vec::new();
    match std::mem::replace(&mut node.value, Value::Wrong) {
        Value::Null => {
            node.value = Value::Null;
            return;
        }
        Value::Wrong => return,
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
                    reader.refuse(item.place, format!("{text:?} is not NAME=ADDRESS"));
                    continue;
                };
                for address in addresses.split(',') {
                    host(reader, name, &item, Some(address), &mut hosts);
                }
            }
        }
        other => {
            let rule = format!("want a mapping or a list, found {}", other.describe());
            return reader.refuse(node.place, rule);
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
        return reader.refuse(node.place, format!("want an address for {name}, found {found}"));
    };
    if name.is_empty() || name.contains([':', '=']) {
        return reader.refuse(node.place, format!("{name:?} is no name of a host"));
    }
    let bare = address.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    hosts.push(Node::text(node.place, format!("{name}={}", bare.unwrap_or(address))));
}
