//! Names the field that makes a message too large, for an error message.

use prost::{Message as _, Name};
use prost_reflect::{DynamicMessage, MapKey, Value};

use super::descriptor;
use crate::ByteSize;
use crate::spec::size::quoted;

/// Returns the path and the size of the innermost field that holds most of `message`, such as
/// `task.container.labels[notes] (4.768MiB)`. Quotes names and keys, but no values.
#[must_use]
pub fn describe<M: Name>(message: &M) -> String {
    let mut dynamic = DynamicMessage::new(descriptor::of::<M>());
    if dynamic.transcode_from(message).is_err() {
        return M::NAME.to_owned();
    }

    let root = Value::Message(dynamic);
    let mut current = Part { path: String::new(), value: &root, bytes: 0 };
    while let Some(part) = parts(&current).into_iter().max_by_key(|part| part.bytes)
        && part.bytes * 2 > current.bytes
    {
        current = part;
    }
    format!("{} ({})", current.path.trim_start_matches('.'), ByteSize(current.bytes as u64))
}

/// A field, a list element or a map entry.
struct Part<'a> {
    path: String,
    value: &'a Value,
    bytes: usize,
}

fn parts<'a>(parent: &Part<'a>) -> Vec<Part<'a>> {
    let part = |step: String, value: &'a Value, key: &str| Part {
        path: format!("{}{step}", parent.path),
        value,
        bytes: key.len() + size(value),
    };

    match parent.value {
        Value::Message(message) => message
            .fields()
            .map(|(field, value)| part(format!(".{}", field.name()), value, ""))
            .collect(),
        Value::List(elements) => {
            let named = |(index, element): (usize, &'a Value)| {
                let name = element_name(&parent.path, element).unwrap_or_else(|| index.to_string());
                part(format!("[{name}]"), element, "")
            };
            elements.iter().enumerate().map(named).collect()
        }
        Value::Map(entries) => entries
            .iter()
            .map(|(key, value)| part(format!("[{}]", quoted(text(key))), value, text(key)))
            .collect(),
        _ => Vec::new(),
    }
}

/// Returns the name of a variable or an object in the list at `path`.
fn element_name(path: &str, element: &Value) -> Option<String> {
    match element {
        Value::String(variable) if path.ends_with(".env") => {
            variable.split_once('=').map(|(name, _)| quoted(name))
        }
        Value::Message(message) => ["key", "name"].into_iter().find_map(|field| {
            message.get_field_by_name(field)?.as_str().filter(|name| !name.is_empty()).map(quoted)
        }),
        _ => None,
    }
}

/// Returns the approximate encoded size of `value` in bytes.
fn size(value: &Value) -> usize {
    match value {
        Value::String(text) => text.len(),
        Value::Bytes(bytes) => bytes.len(),
        Value::Message(message) => message.encoded_len(),
        Value::List(elements) => elements.iter().map(size).sum(),
        Value::Map(entries) => {
            entries.iter().map(|(key, value)| text(key).len() + size(value)).sum()
        }
        _ => 0,
    }
}

fn text(key: &MapKey) -> &str {
    key.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::{ContainerSpec, TaskSpec};

    #[test]
    fn names_the_innermost_field_with_most_bytes_and_no_value() {
        type Setter = fn(&mut ContainerSpec, String);
        let long_key = format!("labels[{}] (1MiB)", "x".repeat(64));
        let rows: [(Setter, &str); 5] = [
            (|spec, text| spec.labels = [("a".to_owned(), text)].into(), "labels[a] (1MiB)"),
            (|spec, text| spec.labels = [(text, String::new())].into(), &long_key),
            (|spec, text| spec.env = vec![format!("A={text}")], "env[A] (1MiB)"),
            (|spec, text| spec.args = vec![format!("a={text}")], "args[0] (1MiB)"),
            (|spec, text| spec.args = vec![text; 3], "args (3MiB)"),
        ];
        for (set, expected) in rows {
            let mut container = ContainerSpec { image: "web".to_owned(), ..Default::default() };
            set(&mut container, "x".repeat(1 << 20));
            let task = TaskSpec { container: Some(container), ..TaskSpec::default() };
            assert_eq!(describe(&task), format!("container.{expected}"));
        }
    }
}
