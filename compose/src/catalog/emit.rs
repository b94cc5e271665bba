//! Writes a syntax tree as YAML. Unlike [`crate::print`], it keeps `${…}` and numbers as written.

use crate::print::scalar;
use crate::syntax_tree::{Node, Value};

/// Returns the mapping `root` as a document that starts with the one-line `comment`.
pub(super) fn document(comment: &str, root: &Node) -> String {
    let mut out = format!("# {comment}");
    write(root, 0, &mut out);
    out + "\n"
}

/// Appends `node` to `out`, which ends with `key:`, with `-` or, at depth 0, with a complete line.
fn write(node: &Node, depth: usize, out: &mut String) {
    let new_line = format!("\n{}", "  ".repeat(depth));
    match &node.value {
        Value::Map(entries) if !entries.is_empty() => {
            let is_list_item = depth > 0 && out.ends_with('-');
            for (index, (key, value)) in entries.iter().enumerate() {
                let separator = if is_list_item && index == 0 { " " } else { new_line.as_str() };
                out.extend([separator, scalar(&key.name).as_str(), ":"]);
                write(value, depth + 1, out);
            }
        }
        Value::List(items) if !items.is_empty() => {
            for item in items {
                out.extend([new_line.as_str(), "-"]);
                write(item, depth + 1, out);
            }
        }
        Value::Map(_) => out.push_str(" {}"),
        Value::List(_) => out.push_str(" []"),
        Value::Null | Value::Invalid => out.push_str(" null"),
        Value::Bool(flag) => out.push_str(if *flag { " true" } else { " false" }),
        Value::Number(number) => out.extend([" ", number.as_str()]),
        Value::Text(text) => out.extend([" ", scalar(text).as_str()]),
    }
}
