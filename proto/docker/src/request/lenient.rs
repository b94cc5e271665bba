//! Decodes JSON as leniently as dockerd, because clients depend on it.

use std::iter;

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{Deserializer, Error as _, IntoDeserializer, Visitor};
use serde_json::{Error, Value};

/// A deserializer for which field names are case-insensitive, `null` is the zero value, and a
/// string is also a list of one string.
///
/// `#[serde(flatten)]` and `#[serde(untagged)]` bypass these rules.
#[derive(Clone, Copy)]
pub(super) struct Lenient<'a>(pub(super) &'a Value);

impl<'de> IntoDeserializer<'de, Error> for Lenient<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for Lenient<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Array(items) => visitor.visit_seq(SeqDeserializer::new(items.iter().map(Self))),
            Value::Object(entries) => visitor.visit_map(MapDeserializer::new(
                entries.iter().map(|(key, value)| (key.as_str(), Self(value))),
            )),
            scalar => scalar.deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.0.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.0.is_null() { visitor.visit_str("") } else { self.deserialize_any(visitor) }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let item = match self.0 {
            Value::Null => None,
            Value::String(_) => Some(self),
            _ => return self.deserialize_any(visitor),
        };
        visitor.visit_seq(SeqDeserializer::new(item.into_iter()))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Null => visitor.visit_map(MapDeserializer::new(iter::empty::<(&str, Self)>())),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        if !self.0.is_object() && !self.0.is_null() {
            return Err(Error::custom(format!("expected an object for {name}")));
        }
        let entries = fields.iter().map(|name| (*name, Self(field(self.0, name))));
        let entries: Vec<_> = entries.filter(|(_, value)| !value.0.is_null()).collect();
        visitor.visit_map(MapDeserializer::new(entries.into_iter()))
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.0.deserialize_enum(name, variants, visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str bytes byte_buf unit unit_struct tuple
        tuple_struct identifier ignored_any
    }
}

/// Returns the last non-null value of the field `name` in any case, or else null.
pub(crate) fn field<'a>(object: &'a Value, name: &str) -> &'a Value {
    let mut entries = object.as_object().into_iter().flatten();
    let found = entries.rfind(|(key, value)| !value.is_null() && key.eq_ignore_ascii_case(name));
    found.map_or(&Value::Null, |(_, value)| value)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;
    use serde_json::json;

    use super::*;

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default, rename_all = "PascalCase")]
    struct Config {
        cmd: Vec<String>,
        open_stdin: bool,
        children: BTreeMap<String, Config>,
    }

    #[test]
    fn accepts_what_go_accepts() {
        let json = json!({"cmd": "a b", "OpenStdin": null, "CHILDREN": {"Key": null}, "Other": 1});
        let children = [("Key".to_owned(), Config::default())].into();
        let expected = Config { cmd: vec!["a b".to_owned()], open_stdin: false, children };
        assert_eq!(Config::deserialize(Lenient(&json)).unwrap(), expected);
        for invalid in [json!([]), json!({"Cmd": 1}), json!({"OpenStdin": "yes"})] {
            assert!(Config::deserialize(Lenient(&invalid)).is_err(), "{invalid}");
        }
    }
}
