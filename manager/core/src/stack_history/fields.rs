//! Flattens a spec into named values. It walks the JSON form, so new fields need no code here.

use std::collections::BTreeMap;

use prost::{Message, Name};
use serde_json::Value;
use shoal_proto::api::json;

use crate::deploy::STACK_LABELS;

/// Messages whose fields are shown without the message's name.
const INLINED: [&str; 3] = ["task", "container", "mode.replicated"];
/// Suffixes of the fields whose keys the user chooses.
const MAPS: [&str; 5] = ["labels", "annotations", "sysctls", "options", "headers"];
/// Fields that identify an element of a list, in order of preference.
const ELEMENT_KEYS: [&str; 6] = ["target", "networkId", "service", "host", "name", "targetPort"];
/// Fields that only repeat the object's identity.
const OMITTED: [&str; 3] = ["name", "key", "kind"];

/// Values by path, such as `mounts[/data].read_only`.
pub(super) type Fields = BTreeMap<String, Field>;

/// One value of a spec.
#[derive(PartialEq)]
pub(super) struct Field {
    pub(super) text: String,
    /// Whether the value may be compared but not shown.
    pub(super) is_hidden: bool,
}

impl Field {
    pub(super) fn hidden(text: &str) -> Self {
        Self { text: text.to_owned(), is_hidden: true }
    }
}

/// Returns the fields of `message` that do not have their default value.
pub(super) fn of<M: Message + Name>(message: &M) -> Fields {
    let (mut value, mut fields) = (json::value(message), Fields::new());
    if let Some(entries) = value.as_object_mut() {
        entries.retain(|name, _| !OMITTED.contains(&name.as_str()));
    }
    if let Some(Value::Object(mode)) = value.pointer_mut("/mode/replicated") {
        mode.entry("replicas").or_insert(Value::from(0));
    }
    // The service has labels too.
    if let Some(labels) = value.pointer_mut("/task/container/labels") {
        add(&mut fields, "container_labels", &labels.take());
    }
    add(&mut fields, "", &value);
    fields
}

fn add(fields: &mut Fields, path: &str, value: &Value) {
    match value {
        Value::Null => {}
        Value::Object(entries) if entries.is_empty() => {
            if path.ends_with(']') || path.starts_with("mode.") {
                add(fields, path, &Value::Bool(true));
            }
        }
        Value::Object(entries) => {
            let is_map = MAPS.iter().any(|suffix| path.ends_with(suffix));
            let is_inlined = path.is_empty() || INLINED.contains(&path);
            for (name, value) in entries.iter().filter(|one| !STACK_LABELS.contains(&&**one.0)) {
                let name = if is_map { name.clone() } else { snake_case(name) };
                add(fields, &if is_inlined { name } else { format!("{path}.{name}") }, value);
            }
        }
        Value::Array(items) if path == "env" || path.ends_with(".env") => {
            for entry in items.iter().filter_map(Value::as_str) {
                let name = entry.split_once('=').map_or(entry, |(name, _)| name);
                fields.insert(format!("{path}.{name}"), Field::hidden(entry));
            }
        }
        Value::Array(items) if items.iter().any(Value::is_object) => add_list(fields, path, items),
        _ => {
            let (path, field) = match path.strip_suffix(".payload_id") {
                Some(payload) => (format!("{payload}.data"), Field::hidden(&text(value))),
                None => {
                    // The options of log drivers and network filesystems can hold credentials.
                    let is_hidden = path.starts_with("log.options.") || path.ends_with("options.o");
                    (path.to_owned(), Field { text: text(value), is_hidden })
                }
            };
            fields.insert(path, field);
        }
    }
}

/// Adds elements under their identifying field, so that an insertion does not shift the others.
fn add_list(fields: &mut Fields, path: &str, items: &[Value]) {
    const MAX_KEY_LEN: usize = 256;
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for (index, item) in items.iter().enumerate() {
        let mut item = item.as_object().cloned().unwrap_or_default();
        // Every field of the element repeats the key.
        let fits = |name: &&str| item.get(*name).is_some_and(|key| text(key).len() <= MAX_KEY_LEN);
        let name = ELEMENT_KEYS.into_iter().find(fits);
        let key = name.and_then(|name| item.remove(name));
        let key = key.map_or_else(|| index.to_string(), |key| text(&key));
        let path = match *counts.entry(key.clone()).and_modify(|count| *count += 1).or_insert(1) {
            1 => format!("{path}[{key}]"),
            count => format!("{path}[{key}#{count}]"),
        };
        add(fields, &path, &Value::Object(item));
    }
}

/// Formats a value without escapes, which would keep a secret in it from being masked.
fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => {
            format!("[{}]", items.iter().map(text).collect::<Vec<_>>().join(", "))
        }
        other => other.to_string(),
    }
}

fn snake_case(name: &str) -> String {
    let mut out = String::new();
    for letter in name.chars() {
        out.extend(letter.is_ascii_uppercase().then_some('_'));
        out.push(letter.to_ascii_lowercase());
    }
    out
}
