//! Visits the fields of a service spec that can hold a variable's value, as text.

use std::collections::BTreeMap;

use prost_reflect::{DynamicMessage, Value};
use shoal_proto::api::descriptor;
use shoal_proto::v1::ServiceSpec;

/// The path of a service's image.
pub(super) const IMAGE: &str = ".task.container.image";
/// The fields that identify objects, and the counter of restarts.
const SKIPPED_FIELDS: [&str; 5] = ["name", "service", "network_id", "payload_id", "force_update"];

/// Takes the path and the text of a field, and returns its new text.
type Editor<'a> = dyn FnMut(&str, &str) -> String + 'a;

/// Returns the text of each field by its path.
pub(super) fn of(spec: &ServiceSpec) -> BTreeMap<String, String> {
    let mut texts = BTreeMap::new();
    edit(&mut spec.clone(), &mut |path, text| {
        texts.insert(path.to_owned(), text.to_owned());
        text.to_owned()
    });
    texts
}

/// Replaces each string and unsigned number in `spec` with the result of `editor`.
pub(super) fn edit(spec: &mut ServiceSpec, editor: &mut Editor<'_>) {
    let mut message = DynamicMessage::new(descriptor::of::<ServiceSpec>());
    if message.transcode_from(&*spec).is_err() {
        return;
    }
    edit_message(&mut message, "", editor);
    if let Ok(edited) = message.transcode_to() {
        *spec = edited;
    }
}

fn edit_message(message: &mut DynamicMessage, path: &str, editor: &mut Editor<'_>) {
    for (field, value) in message.fields_mut() {
        if !SKIPPED_FIELDS.contains(&field.name()) {
            edit_value(value, &format!("{path}.{}", field.name()), editor);
        }
    }
}

fn edit_value(value: &mut Value, path: &str, editor: &mut Editor<'_>) {
    match value {
        Value::String(text) => *text = editor(path, text.as_str()),
        Value::U32(number) => {
            *number = editor(path, &number.to_string()).parse().unwrap_or(*number)
        }
        Value::U64(number) => {
            *number = editor(path, &number.to_string()).parse().unwrap_or(*number)
        }
        Value::Message(message) => edit_message(message, path, editor),
        Value::Map(entries) => {
            for (key, entry) in entries {
                edit_value(entry, &format!("{path}[{key:?}]"), editor);
            }
        }
        Value::List(items) => {
            for (index, item) in items.iter_mut().enumerate() {
                // An environment variable keeps its name when others are added.
                let assignment = item.as_str().filter(|_| path.ends_with(".env"));
                let name = assignment.and_then(|text| text.split('=').next());
                let key = name.map_or_else(|| index.to_string(), str::to_owned);
                edit_value(item, &format!("{path}[{key}]"), editor);
            }
        }
        _ => {}
    }
}
