//! Flattens a spec into values that are named by their compose keys. It walks the JSON form, so a
//! new field needs an entry in [`keys`] only if its compose key differs from its name.

mod keys;
mod service;

use std::collections::BTreeMap;

use prost::{Message, Name};
use serde_json::Value;
use shoal_proto::api::json;
use shoal_proto::v1::{BackupPolicy, StackVolume};

pub(super) use service::{REPLICAS, of_service};

use crate::deploy::STACK_LABELS;

/// Suffixes of the fields whose keys the user chooses.
const MAPS: [&str; 6] = ["labels", "annotations", "sysctls", "options", "headers", "aux_addresses"];
/// Fields that identify an element of a list, in order of preference.
const ELEMENT_KEYS: [&str; 6] = ["target", "networkId", "service", "host", "targetPort", "name"];
/// Fields that only repeat the object's identity, or the addresses of services.
const OMITTED: [&str; 4] = ["name", "key", "kind", "pairs"];

/// Values by path, such as `volumes[/data].read_only`.
pub(super) type Fields = BTreeMap<String, Field>;

/// One value of a spec.
pub(super) struct Field {
    pub(super) text: String,
    pub(super) class: Class,
}

/// Decides when a diff shows a value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Class {
    /// Always shown.
    Plain,
    /// The value of an omitted key. Shown only next to a different value.
    Default,
    /// Derived from other keys. Shown only if nothing else explains a change.
    Derived,
    /// An environment value, which is revealed on request.
    Environment,
    /// Compared, but never revealed.
    Secret,
}

impl Field {
    pub(super) fn new(text: impl Into<String>, class: Class) -> Self {
        Self { text: text.into(), class }
    }
}

/// Returns the fields of a network, secret or config.
pub(super) fn of<M: Message + Name>(message: &M) -> Fields {
    flatten(json::value(message))
}

/// Returns the fields of a volume. Its backup method is shown as a compose file selects it.
pub(super) fn of_volume(volume: &StackVolume) -> Fields {
    let mut fields = of(volume);
    let Some(policy) = &volume.backup else { return fields };
    fields.remove("x-shoal-backup.pause");
    fields.remove("x-shoal-backup.disabled");

    let implied = if policy.disabled {
        Some(("x-shoal-backup", "false"))
    } else if !policy.pause && !policy.stop && policy.dump.is_none() {
        Some(("x-shoal-backup.stop", "false"))
    } else {
        let is_default = *policy == BackupPolicy { pause: true, ..BackupPolicy::default() };
        is_default.then_some(("x-shoal-backup", "true"))
    };

    if !policy.stop {
        fields.remove("x-shoal-backup.stop");
    }
    fields.extend(implied.map(|(key, text)| (key.to_owned(), Field::new(text, Class::Plain))));
    fields
}

fn flatten(mut value: Value) -> Fields {
    if let Some(entries) = value.as_object_mut() {
        entries.retain(|name, _| !OMITTED.contains(&name.as_str()));
    }
    let mut fields = Fields::new();
    add(&mut fields, "", "", &value);
    fields
}

/// Adds `value` under the compose key `path`. `field` is its location in the message, without the
/// keys of lists and maps.
fn add(fields: &mut Fields, field: &str, path: &str, value: &Value) {
    match value {
        Value::Null => {}
        Value::Object(entries)
            if MAPS.iter().any(|suffix| field.ends_with(suffix)) && field != "options" =>
        {
            for (name, value) in entries.iter().filter(|entry| !STACK_LABELS.contains(&&**entry.0))
            {
                // The options of log drivers and network filesystems can hold credentials.
                let is_mount_option = field.ends_with("options") && name == "o";
                let is_secret = field.ends_with("log.options") || is_mount_option;
                let class = if is_secret { Class::Secret } else { Class::Plain };
                fields.insert(join(path, name), Field::new(text(value), class));
            }
        }
        Value::Object(entries) => {
            for (name, value) in entries {
                let name = snake_case(name);
                let field = join(field, &name);
                let key = keys::compose_key(&field).unwrap_or(&name);
                let path = key.strip_prefix('/').map_or_else(|| join(path, key), str::to_owned);
                add(fields, &field, &path, value);
            }
        }
        Value::Array(items) if field.ends_with(".env") => {
            for entry in items.iter().filter_map(Value::as_str) {
                let (name, value) = entry.split_once('=').unwrap_or((entry, "(unset)"));
                fields.insert(join(path, name), Field::new(value, Class::Environment));
            }
        }
        Value::Array(items) if items.iter().any(Value::is_object) => {
            add_list(fields, field, path, items);
        }
        _ => {
            let text = keys::compose_value(field, text(value));
            let class = keys::class(field, &text);
            fields.insert(path.to_owned(), Field { text, class });
        }
    }
}

/// Adds elements under their identifying field, so that an insertion does not shift the others.
fn add_list(fields: &mut Fields, field: &str, path: &str, items: &[Value]) {
    const MAX_KEY_LEN: usize = 256;
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for (index, item) in items.iter().enumerate() {
        let mut item = item.as_object().cloned().unwrap_or_default();

        // The key's length is limited, because the path of each of the element's fields repeats it.
        let fits = |name: &&str| item.get(*name).is_some_and(|key| text(key).len() <= MAX_KEY_LEN);
        let name = ELEMENT_KEYS.into_iter().find(fits);
        let key = name.and_then(|name| item.remove(name));
        let key = key.map_or_else(|| index.to_string(), |key| text(&key));
        let path = match *counts.entry(key.clone()).and_modify(|count| *count += 1).or_insert(1) {
            1 => format!("{path}[{key}]"),
            count => format!("{path}[{key}#{count}]"),
        };

        let mut element_fields = Fields::new();
        add(&mut element_fields, field, &path, &Value::Object(item));
        // The element's own entry shows its existence if none of its fields does.
        let is_bare = element_fields
            .values()
            .all(|field| matches!(field.class, Class::Default | Class::Derived));
        let class = if is_bare { Class::Plain } else { Class::Derived };
        fields.insert(path, Field::new("true", class));
        fields.extend(element_fields);
    }
}

fn join(path: &str, name: &str) -> String {
    let separator = if path.is_empty() || name.is_empty() { "" } else { "." };
    format!("{path}{separator}{name}")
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_method_has_its_compose_notation() {
        for (pause, disabled, expected) in [
            (true, false, "x-shoal-backup: true"),
            (false, true, "x-shoal-backup: false"),
            (false, false, "x-shoal-backup.stop: false"),
        ] {
            let backup = Some(BackupPolicy { pause, disabled, ..BackupPolicy::default() });
            let mut fields = of_volume(&StackVolume { backup, ..StackVolume::default() });
            fields.retain(|_, field| field.class == Class::Plain);
            let shown = fields.iter().map(|(key, field)| format!("{key}: {}", field.text));
            assert_eq!(Vec::from_iter(shown), [expected]);
        }
    }
}
