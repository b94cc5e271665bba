//! Serializes a project like `docker compose config`: unset attributes are omitted, and sizes and
//! durations are strings.

use serde::{Serialize, Serializer};
use serde_json::{Map as Object, Number, Value as Json};

use crate::Project;
use crate::spec::{Kind, MergeKey, PrintRule, TOP_LEVEL};
use crate::syntax_tree::{Map, Node, Value};
use crate::{number, yaml};

/// Top-level keys that are printed first.
const LEADING_KEYS: [&str; 2] = ["name", "services"];

impl Serialize for Project {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        project(&self.root).serialize(serializer)
    }
}

/// Converts the project to JSON. As in Docker Compose, `x-` extensions are kept only at the top
/// level.
fn project(root: &Node) -> Json {
    let Json::Object(mut known) = json(&TOP_LEVEL, root) else { return Json::Null };
    let first = LEADING_KEYS.into_iter().filter_map(|name| known.shift_remove_entry(name));
    let mut all: Object<String, Json> = first.collect();
    all.extend(known);
    let extensions = root.as_map().into_iter().flatten();
    let extensions = extensions.filter(|(key, _)| key.name.starts_with("x-"));
    all.extend(extensions.map(|(key, node)| (key.name.clone(), json(&Kind::Any, node))));
    Json::Object(all)
}

pub(crate) fn json(kind: &'static Kind, node: &Node) -> Json {
    match (kind, &node.value) {
        (Kind::Short(_, kind) | Kind::Named(_, kind), _) => json(kind, node),
        (Kind::Either(scalar, long), value) => {
            json(if matches!(value, Value::Map(_)) { long } else { scalar }, node)
        }
        (_, Value::Null | Value::Invalid) => Json::Null,
        (_, Value::Bool(flag)) => Json::Bool(*flag),
        (_, Value::Text(text)) => Json::String(text.clone()),
        (_, Value::Number(text)) => number_json(text),
        (Kind::List(item, merge_key), Value::List(items)) => {
            let mut items: Vec<Json> = items.iter().map(|node| json(item, node)).collect();
            if let MergeKey::Text = merge_key {
                items.sort_by(|left, right| left.as_str().cmp(&right.as_str()));
            }
            Json::Array(items)
        }
        (_, Value::List(items)) => items.iter().map(|node| json(&Kind::Any, node)).collect(),
        (Kind::Record(attributes) | Kind::TaggedRecord(_, attributes), Value::Map(entries)) => {
            let nothing = Node::new(node.location, Value::Null);
            let shown = attributes.iter().filter_map(|attribute| {
                let value = entries.get(attribute.name).unwrap_or(&nothing);
                let shown = attribute_json(&attribute.kind, attribute.show, value)?;
                Some((attribute.name.to_owned(), shown))
            });
            // Shoal's extensions affect behavior, so they are kept at every level.
            let extensions = entries.iter().filter(|(key, _)| key.name.starts_with("x-shoal-"));
            let extensions =
                extensions.map(|(key, node)| (key.name.clone(), json(&Kind::Any, node)));
            Json::Object(shown.chain(extensions).collect())
        }
        (kind, Value::Map(entries)) => {
            let below = |name| kind.child(name).unwrap_or(&Kind::Any);
            let entries = entries.iter();
            entries.map(|(key, node)| (key.name.clone(), json(below(&key.name), node))).collect()
        }
    }
}

/// Converts an attribute's value to JSON, or returns `None` if it should be omitted.
fn attribute_json(kind: &'static Kind, show: PrintRule, node: &Node) -> Option<Json> {
    let is_set = node.value != Value::Null;
    match show {
        // An unset command prints as null, and any other unset attribute as a mapping.
        PrintRule::Always if !is_set && !matches!(kind, Kind::Command) => {
            Some(json(kind, &Node::new(node.location, Value::Map(Map::new()))))
        }
        PrintRule::Always => Some(json(kind, node)),
        PrintRule::IfSet => is_set.then(|| json(kind, node)),
        PrintRule::IfFalse => (node.value == Value::Bool(false)).then_some(Json::Bool(false)),
        PrintRule::IfNonDefault => Some(json(kind, node)).filter(|value| match value {
            Json::Null => false,
            Json::Bool(flag) => *flag,
            Json::Number(number) => number.as_f64() != Some(0.0),
            // Byte sizes and durations are strings.
            Json::String(text) => match kind {
                Kind::Bytes => text != "0",
                Kind::Duration => text != "0s",
                _ => !text.is_empty(),
            },
            Json::Array(items) => !items.is_empty(),
            Json::Object(entries) => !entries.is_empty(),
        }),
    }
}

/// Converts a YAML number to JSON. As in Go, integers that exceed 64 bits become floats.
fn number_json(text: &str) -> Json {
    let whole = number::integer(text).filter(|_| !text.contains('.')).map(Number::from);
    let large = || number::parse_i128(text).and_then(|number| u64::try_from(number).ok());
    let number = whole.or_else(|| large().map(Number::from));
    let number = number.or_else(|| text.parse().ok().and_then(Number::from_f64));
    number.map_or_else(|| Json::String(text.to_owned()), Json::Number)
}

/// Renders the project as YAML, escaping `$` as `$$` so that the output can be loaded again.
pub(crate) fn yaml(root: &Node) -> String {
    let mut out = String::new();
    write(&project(root), 0, &mut out);
    out
}

/// Appends `value` as YAML. `out` must be empty or positioned after `key:` or `-`.
fn write(value: &Json, depth: usize, out: &mut String) {
    let indent = "  ".repeat(depth);
    match value {
        Json::Object(entries) if !entries.is_empty() => {
            for (index, (name, value)) in entries.iter().enumerate() {
                // The first key of a list item goes on the same line as the dash.
                if index > 0 || !out.ends_with("- ") {
                    out.push_str(&indent);
                }
                out.push_str(&scalar(name));
                out.push(':');
                write_nested(value, depth + 1, out);
            }
        }
        Json::Array(items) if !items.is_empty() => {
            for item in items {
                out.push_str(&indent);
                out.push_str("- ");
                match item {
                    Json::Object(entries) if !entries.is_empty() => write(item, depth + 1, out),
                    Json::Array(_) => out.push_str(&format!("{item}\n")),
                    _ => write_line(item, out),
                }
            }
        }
        _ => write_line(value, out),
    }
}

fn write_nested(value: &Json, depth: usize, out: &mut String) {
    let is_block = match value {
        Json::Object(entries) => !entries.is_empty(),
        Json::Array(items) => !items.is_empty(),
        _ => false,
    };
    out.push(if is_block { '\n' } else { ' ' });
    write(value, depth, out);
}

fn write_line(value: &Json, out: &mut String) {
    match value {
        Json::String(text) => out.push_str(&scalar(&text.replace('$', "$$"))),
        other => out.push_str(&other.to_string()),
    }
    out.push('\n');
}

/// Formats a string, quoting it unless every YAML parser reads it as a string. Terminal control
/// characters are escaped.
pub(crate) fn scalar(text: &str) -> String {
    let is_plain = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "_-./".contains(c))
        && !["y", "n", "yes", "no", "on", "off"].contains(&text.to_ascii_lowercase().as_str())
        && yaml::is_text(text);
    if is_plain {
        return text.to_owned();
    }

    let quoted = Json::String(text.to_owned()).to_string();
    let mut out = String::with_capacity(quoted.len());
    for letter in quoted.chars() {
        // Includes the bidirectional control characters (Unicode Standard Annex #9).
        match letter {
            '\u{7f}'..='\u{9f}'
            | '\u{200e}'
            | '\u{200f}'
            | '\u{2028}'..='\u{202e}'
            | '\u{2066}'..='\u{2069}'
            | '\u{feff}' => {
                out.push_str(&format!("\\u{:04x}", u32::from(letter)));
            }
            letter => out.push(letter),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::number_json;

    #[test]
    fn numbers_keep_their_digits() {
        for (text, expected) in [
            ("12345678901234567890", "12345678901234567890"),
            ("-9223372036854775808", "-9223372036854775808"),
            ("0x10", "16"),
            ("1.50", "1.5"),
            ("1e3", "1000"),
        ] {
            assert_eq!(number_json(text).to_string(), expected, "{text}");
        }
    }
}
