//! Template values, modeled on Go's types because the type determines how a value prints.

use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;

/// A value that a template operates on.
#[derive(Debug, Clone)]
pub enum Value {
    /// An absent value.
    Nothing(Nothing),
    /// Go's `bool`.
    Bool(bool),
    /// Any of Go's integer types.
    Int(i64),
    /// Go's `float64`.
    Float(f64),
    /// Go's `string`.
    Text(String),
    /// Go's `[]byte`. It is base64 in JSON and printed as text elsewhere.
    Bytes(Vec<u8>),
    /// A slice.
    List(Vec<Value>),
    /// A map. Looking up a missing key is not an error.
    Map(BTreeMap<String, Value>),
    /// A struct. Accessing a missing field is an error.
    Struct(Vec<(&'static str, Value)>),
    /// An empty struct field that is left out of JSON (Go's `omitempty`).
    Omitted(Box<Value>),
    /// A method that templates can call. JSON omits it.
    Method(Method),
}

/// The kinds of nil or absent value in Go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Nothing {
    /// The result of looking up a missing map key.
    Missing,
    /// Go's `nil`, which is `null` in JSON.
    Nil,
    /// A nil pointer that is left out of JSON.
    Omitted,
    /// An empty list that is null in JSON.
    List,
    /// An empty map that is null in JSON.
    Map,
}

/// A method that takes one string, such as `.Label "name"`.
#[derive(Clone)]
pub struct Method(pub Arc<dyn Fn(&str) -> String + Send + Sync>);

impl fmt::Debug for Method {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Method")
    }
}

/// Builds a struct value: `object! { "Id": id, "Name": name }`.
#[macro_export]
macro_rules! object {
    ($($name:literal: $value:expr),* $(,)?) => {
        $crate::Value::Struct(vec![$(($name, $crate::Value::from($value))),*])
    };
}

impl Value {
    /// The result of looking up a missing map key.
    pub const MISSING: Self = Self::Nothing(Nothing::Missing);
    /// Go's `nil`.
    pub const NIL: Self = Self::Nothing(Nothing::Nil);
    /// A nil pointer that JSON omits.
    pub const OMITTED: Self = Self::Nothing(Nothing::Omitted);

    /// Creates a list that is null in JSON if it is empty.
    pub fn list_or_null<T: Into<Self>>(list: Vec<T>) -> Self {
        if list.is_empty() { Self::Nothing(Nothing::List) } else { list.into() }
    }

    /// Creates a map that is null in JSON if it is empty.
    pub fn map_or_null<T: Into<Self>>(map: BTreeMap<String, T>) -> Self {
        if map.is_empty() { Self::Nothing(Nothing::Map) } else { map.into() }
    }

    /// Marks the value to be left out of JSON if it is empty.
    pub fn or_omitted(self) -> Self {
        if self.is_true() { self } else { Self::Omitted(Box::new(self)) }
    }

    /// Returns a struct field or map entry.
    pub fn get(&self, name: &str) -> Option<&Self> {
        match self {
            Self::Map(entries) => entries.get(name),
            Self::Struct(fields) => {
                // Go field names are capitalized even if their JSON names are not.
                let is_match = |json_name: &str| {
                    let is_go_name = json_name
                        .starts_with(|first: char| first.is_ascii_lowercase())
                        && name.starts_with(|first: char| first.is_ascii_uppercase())
                        && json_name.eq_ignore_ascii_case(name);
                    json_name == name || is_go_name
                };
                fields.iter().find(|(json_name, _)| is_match(json_name)).map(|(_, value)| value)
            }
            _ => None,
        }
    }

    /// Returns whether the value is truthy, meaning non-empty and non-zero.
    pub fn is_true(&self) -> bool {
        match self {
            Self::Nothing(_) | Self::Omitted(_) => false,
            Self::Bool(value) => *value,
            Self::Int(number) => *number != 0,
            Self::Float(number) => *number != 0.0,
            Self::Text(text) => !text.is_empty(),
            Self::Bytes(bytes) => !bytes.is_empty(),
            Self::List(list) => !list.is_empty(),
            Self::Map(entries) => !entries.is_empty(),
            Self::Struct(_) | Self::Method(_) => true,
        }
    }

    /// Returns whether the value is a list, which may be null or omitted.
    pub(crate) fn is_list(&self) -> bool {
        match self {
            Self::Omitted(empty) => empty.is_list(),
            other => matches!(other, Self::List(_) | Self::Nothing(Nothing::List)),
        }
    }

    /// Returns the name of the value's Go type.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Nothing(Nothing::List) | Self::List(_) => "[]interface {}",
            Self::Nothing(Nothing::Map) | Self::Map(_) => "map[string]interface {}",
            Self::Nothing(_) => "<nil>",
            Self::Bool(_) => "bool",
            Self::Int(_) => "int",
            Self::Float(_) => "float64",
            Self::Text(_) => "string",
            Self::Bytes(_) => "[]uint8",
            Self::Struct(_) => "struct",
            Self::Omitted(empty) => empty.kind(),
            Self::Method(_) => "func(string) string",
        }
    }

    /// Serializes [`Self::to_json`] to one line with terminal control characters escaped.
    pub fn to_json_text(&self) -> String {
        crate::text::sanitize_json(&self.to_json().to_string())
    }

    /// Converts the value to JSON as Go's `encoding/json` would.
    pub fn to_json(&self) -> serde_json::Value {
        use serde_json::Value as Json;
        match self {
            Self::Nothing(_) | Self::Method(_) => Json::Null,
            Self::Omitted(empty) => empty.to_json(),
            Self::Bool(value) => (*value).into(),
            Self::Int(number) => (*number).into(),
            Self::Float(number) => (*number).into(),
            Self::Text(text) => text.as_str().into(),
            Self::Bytes(bytes) => BASE64_STANDARD.encode(bytes).into(),
            Self::List(list) => list.iter().map(Self::to_json).collect(),
            Self::Map(entries) => {
                let entries = entries.iter().map(|(key, value)| (key.clone(), value.to_json()));
                Json::Object(entries.collect())
            }
            Self::Struct(fields) => {
                let is_shown = |value: &Self| {
                    !matches!(
                        value,
                        Self::Nothing(Nothing::Omitted) | Self::Omitted(_) | Self::Method(_)
                    )
                };
                let fields = fields.iter().filter(|(_, value)| is_shown(value));
                Json::Object(
                    fields.map(|(name, value)| ((*name).to_owned(), value.to_json())).collect(),
                )
            }
        }
    }
}

/// Formats the value like Go's `%v`.
impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fn write_delimited<T>(
            f: &mut fmt::Formatter<'_>,
            (open, close): (&str, char),
            entries: impl IntoIterator<Item = T>,
            show: impl Fn(&mut fmt::Formatter<'_>, T) -> fmt::Result,
        ) -> fmt::Result {
            f.write_str(open)?;
            for (index, entry) in entries.into_iter().enumerate() {
                if index > 0 {
                    f.write_char(' ')?;
                }
                show(f, entry)?;
            }
            f.write_char(close)
        }

        match self {
            Self::Nothing(Nothing::Missing) => f.write_str("<no value>"),
            Self::Nothing(Nothing::List) => f.write_str("[]"),
            Self::Nothing(Nothing::Map) => f.write_str("map[]"),
            Self::Nothing(_) => f.write_str("<nil>"),
            Self::Bool(value) => write!(f, "{value}"),
            Self::Int(number) => write!(f, "{number}"),
            Self::Float(number) => f.write_str(&crate::text::float(*number)),
            Self::Text(text) => f.write_str(text),
            Self::Omitted(empty) => write!(f, "{empty}"),
            Self::Bytes(bytes) => f.write_str(&String::from_utf8_lossy(bytes)),
            Self::List(list) => {
                write_delimited(f, ("[", ']'), list, |f, value| write!(f, "{value}"))
            }
            Self::Map(entries) => write_delimited(f, ("map[", ']'), entries, |f, (key, value)| {
                write!(f, "{key}:{value}")
            }),
            Self::Struct(fields) => {
                write_delimited(f, ("{", '}'), fields, |f, (_, value)| write!(f, "{value}"))
            }
            Self::Method(_) => f.write_str("func"),
        }
    }
}

macro_rules! from {
    ($($type:ty => $make:expr),* $(,)?) => {
        $(impl From<$type> for Value {
            fn from(value: $type) -> Self {
                $make(value)
            }
        })*
    };
}

from! {
    bool => Self::Bool,
    i64 => Self::Int,
    i32 => |number: i32| Self::Int(number.into()),
    u32 => |number: u32| Self::Int(number.into()),
    u64 => |number: u64| Self::Int(i64::try_from(number).unwrap_or(i64::MAX)),
    usize => |number: usize| Self::Int(i64::try_from(number).unwrap_or(i64::MAX)),
    f64 => Self::Float,
    &str => |text: &str| Self::Text(text.to_owned()),
    &String => |text: &String| Self::Text(text.clone()),
    String => Self::Text,
    Method => Self::Method,
}

impl From<&serde_json::Value> for Value {
    fn from(json: &serde_json::Value) -> Self {
        use serde_json::Value as Json;
        match json {
            Json::Null => Self::NIL,
            Json::Bool(value) => Self::Bool(*value),
            Json::Number(number) => match number.as_u64() {
                Some(number) => number.into(),
                None => number.as_i64().map_or(number.as_f64().unwrap_or(0.0).into(), Self::Int),
            },
            Json::String(text) => text.into(),
            Json::Array(items) => Self::List(items.iter().map(Self::from).collect()),
            Json::Object(entries) => {
                Self::Map(entries.iter().map(|(key, value)| (key.clone(), value.into())).collect())
            }
        }
    }
}

impl<T: Into<Self>> From<Vec<T>> for Value {
    fn from(list: Vec<T>) -> Self {
        Self::List(list.into_iter().map(Into::into).collect())
    }
}

impl<T: Into<Self>> From<BTreeMap<String, T>> for Value {
    fn from(entries: BTreeMap<String, T>) -> Self {
        Self::Map(entries.into_iter().map(|(key, value)| (key, value.into())).collect())
    }
}
