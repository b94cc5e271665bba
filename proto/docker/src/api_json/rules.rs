//! Rules for the encoding of unset fields, which in dockerd follow from Go's types and struct tags.

use serde_json::{Map, Value as Json, json};

/// How a field is encoded.
#[derive(Debug, Clone, Copy)]
pub enum Rule {
    /// The field is left out.
    Omit,
    /// The field is left out if it is null, false, zero or empty, like with Go's `omitempty`.
    OmitEmpty,
    /// The field is null if it is absent or empty, like a nil slice, map or pointer.
    NullIfEmpty,
    /// The field has this text if it is absent or empty.
    OrText(&'static str),
    /// The field is 0 if it is absent.
    OrZero,
}

/// Rows with the path of an object, a rule, and the names of its fields, separated by spaces.
///
/// A path is dotted. It passes through lists, and `*` stands for every entry of a map.
pub type Rules<'a> = &'a [(&'a str, Rule, &'a str)];

/// Applies the rules in order. Rules for an absent object have no effect.
pub fn encode(mut document: Json, rules: Rules<'_>) -> Json {
    apply(&mut document, rules);
    document
}

/// Encodes a list that dockerd leaves nil if it has no entries.
pub fn null_if_empty(list: impl Into<Json>) -> Json {
    let list = list.into();
    if is_empty(&list) { Json::Null } else { list }
}

pub(super) fn apply(document: &mut Json, rules: Rules<'_>) {
    for (path, rule, names) in rules {
        visit(document, path, &|fields| names.split(' ').for_each(|name| rule.apply(fields, name)));
    }
}

fn visit(value: &mut Json, path: &str, edit: &dyn Fn(&mut Map<String, Json>)) {
    let (name, rest) = path.split_once('.').unwrap_or((path, ""));
    match (value, name) {
        (Json::Array(items), _) => items.iter_mut().for_each(|item| visit(item, path, edit)),
        (Json::Object(fields), "") => edit(fields),
        (Json::Object(fields), "*") => {
            fields.values_mut().for_each(|child| visit(child, rest, edit))
        }
        (value, _) => value.get_mut(name).into_iter().for_each(|child| visit(child, rest, edit)),
    }
}

impl Rule {
    fn apply(self, fields: &mut Map<String, Json>, name: &str) {
        let is_set = fields.get(name).is_some_and(|value| !is_empty(value));
        match (self, is_set) {
            (Self::Omit, _) | (Self::OmitEmpty, false) => fields.shift_remove(name),
            (_, true) => None,
            (Self::NullIfEmpty, false) => fields.insert(name.to_owned(), Json::Null),
            (Self::OrText(text), false) => fields.insert(name.to_owned(), json!(text)),
            (Self::OrZero, false) => fields.insert(name.to_owned(), json!(0)),
        };
    }
}

/// Returns whether a value is null, false, zero or has no entries.
pub(crate) fn is_empty(value: &Json) -> bool {
    match value {
        Json::Null => true,
        Json::Bool(flag) => !flag,
        Json::Number(number) => number.as_f64() == Some(0.0),
        Json::String(text) => text.is_empty(),
        Json::Array(items) => items.is_empty(),
        Json::Object(fields) => fields.is_empty(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_reach_lists_and_maps_but_create_no_objects() {
        let document = json!({ "list": [{ "a": 0, "b": 1 }], "map": { "x": { "a": [] } } });
        let rules = [
            ("list", Rule::OmitEmpty, "a b"),
            ("map.*", Rule::NullIfEmpty, "a b"),
            ("absent", Rule::OrZero, "a"),
        ];
        let expected = json!({ "list": [{ "b": 1 }], "map": { "x": { "a": null, "b": null } } });
        assert_eq!(encode(document, &rules), expected);
    }
}
