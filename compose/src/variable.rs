//! Lists the variables that compose files reference, so that users can see what they can set.

use std::collections::BTreeMap;

use crate::interpolate::{MAX_DEPTH, find_closing_brace, name_length};
use crate::syntax_tree::{Node, Value};

/// A variable, as described by its first reference.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Variable {
    /// Whether the variable must be set (`${NAME:?}`).
    pub is_required: bool,
    /// Value used if the variable is unset (`${NAME:-default}`).
    pub default: String,
    /// Value used if the variable is set (`${NAME:+alternate}`).
    pub alternate: String,
}

/// Adds the variables referenced in an uninterpolated tree to `found`.
pub(crate) fn collect(node: &Node, found: &mut BTreeMap<String, Variable>) {
    match &node.value {
        Value::Text(text) => collect_from_text(text, found, 0),
        Value::List(items) => items.iter().for_each(|item| collect(item, found)),
        Value::Map(entries) => entries.values().for_each(|value| collect(value, found)),
        _ => {}
    }
}

pub(crate) fn collect_from_text(text: &str, found: &mut BTreeMap<String, Variable>, depth: usize) {
    // Interpolation rejects deeper nesting.
    if depth > MAX_DEPTH {
        return;
    }
    let mut rest = text;
    while let Some(at) = rest.find('$') {
        rest = &rest[at + 1..];
        if let Some(after) = rest.strip_prefix('$') {
            rest = after;
            continue;
        }
        let inner = match rest.strip_prefix('{').map(|inner| (inner, find_closing_brace(inner))) {
            Some((inner, Some(end))) => Some(&inner[..end]),
            // Interpolation rejects the entire value.
            Some((_, None)) => return,
            None => None,
        };
        let text = inner.unwrap_or(rest);
        let (name, operator) = text.split_at(name_length(text));
        let mut variable = Variable::default();
        if inner.is_some() {
            let operator = operator.strip_prefix(':').unwrap_or(operator);
            let mut chars = operator.chars();
            match chars.next() {
                Some('?') => variable.is_required = true,
                Some('-') => variable.default = chars.as_str().to_owned(),
                Some('+') => variable.alternate = chars.as_str().to_owned(),
                _ => {}
            }
            collect_from_text(chars.as_str(), found, depth + 1);
        }
        if !name.is_empty() {
            found.entry(name.to_owned()).or_insert(variable);
        }
        rest = &rest[inner.map_or(name.len(), |inner| inner.len() + 2)..];
    }
}
