//! Converts project mappings to cluster specs key by key. Each key is consumed once, and leftover
//! keys are reported as unsupported.

use std::num::{IntErrorKind, ParseIntError};
use std::str::FromStr;

use shoal_proto::ProtoDuration;
use shoal_proto::api::time::proto_duration;
use shoal_proto::units::duration;

use crate::diagnostic::Log;
use crate::syntax_tree::{Key, Node, SourceLocation, Value};
use crate::value_error::ValueError;

/// A mapping being converted. Its values already match the schema, so only Shoal's additional
/// constraints are checked.
pub(crate) struct Section<'a> {
    path: String,
    location: SourceLocation,
    entries: Vec<(&'a Key, &'a Node)>,
}

impl<'a> Section<'a> {
    pub(crate) fn new(path: &str, node: &'a Node) -> Self {
        let entries = node.as_map().into_iter().flatten().collect();
        Self { path: path.to_owned(), location: node.location, entries }
    }

    pub(crate) fn location(&self) -> SourceLocation {
        self.location
    }

    /// Returns the dotted path of this mapping, such as `services.web`.
    pub(crate) fn path(&self) -> &str {
        &self.path
    }

    /// Returns the dotted path of `key`, such as `services.web.image`.
    pub(crate) fn key_path(&self, key: &str) -> String {
        format!("{}.{key}", self.path)
    }

    /// Returns whether `key` has a non-null value, even an invalid one.
    pub(crate) fn has(&self, key: &str) -> bool {
        self.location_of(key).is_some()
    }

    /// Returns the source location of the value of `key`, unless it is missing or null.
    pub(crate) fn location_of(&self, key: &str) -> Option<SourceLocation> {
        let (_, node) = self.entries.iter().find(|(entry_key, _)| entry_key.name == key)?;
        (node.value != Value::Null).then_some(node.location)
    }

    /// Consumes `key` and returns its value, or `None` if it is missing, null or invalid.
    pub(crate) fn take(&mut self, key: &str) -> Option<&'a Node> {
        let index = self.entries.iter().position(|(entry_key, _)| entry_key.name == key)?;
        let (_, node) = self.entries.remove(index);
        (!matches!(node.value, Value::Null | Value::Invalid)).then_some(node)
    }

    /// Consumes an unsupported key and reports `rule` as an error if the key is set.
    pub(crate) fn reject(&mut self, key: &str, rule: &str, log: &mut Log) {
        let path = self.key_path(key);
        if let Some(node) = self.take(key).filter(|node| !is_empty(node)) {
            log.error(node.location, format!("{path}: {rule}"));
        }
    }

    /// Consumes `key` and, if it is set, warns that it has no effect.
    pub(crate) fn warn_no_effect(&mut self, key: &str, rule: &str, log: &mut Log) {
        let path = self.key_path(key);
        if let Some(node) = self.take(key).filter(|node| !is_empty(node)) {
            log.warn_at(node.location, &path, &format!("has no effect: {rule}"));
        }
    }

    /// Consumes `key` and warns that it has no effect if its value satisfies `is_ignored`.
    pub(crate) fn warn_no_effect_if(
        &mut self,
        key: &str,
        is_ignored: impl Fn(&str) -> bool,
        rule: &str,
        log: &mut Log,
    ) {
        if self.entries().any(|(name, node)| name == key && node.as_text().is_some_and(&is_ignored))
        {
            self.warn_no_effect(key, rule, log);
        }
    }

    /// Discards keys that are irrelevant to the cluster or were handled earlier.
    pub(crate) fn ignore(&mut self, keys: &[&str]) {
        self.entries.retain(|(entry_key, _)| !keys.contains(&entry_key.name.as_str()));
    }

    /// Consumes `key` and returns its value as a nested section.
    pub(crate) fn subsection(&mut self, key: &str) -> Option<Self> {
        let path = self.key_path(key);
        self.take(key).map(|node| Self::new(&path, node))
    }

    pub(crate) fn items(&mut self, key: &str) -> &'a [Node] {
        self.take(key).map(Node::as_list).unwrap_or_default()
    }

    pub(crate) fn text(&mut self, key: &str) -> Option<String> {
        self.take(key).and_then(Node::as_text).map(str::to_owned)
    }

    pub(crate) fn texts(&mut self, key: &str) -> Vec<String> {
        self.items(key).iter().filter_map(Node::as_text).map(str::to_owned).collect()
    }

    pub(crate) fn flag(&mut self, key: &str) -> Option<bool> {
        match self.take(key)?.value {
            Value::Bool(flag) => Some(flag),
            _ => None,
        }
    }

    pub(crate) fn duration(&mut self, key: &str) -> Option<ProtoDuration> {
        duration::parse(self.take(key)?.as_text()?).ok().map(proto_duration)
    }

    /// Consumes a mapping and yields its entries, with `None` for null values.
    pub(crate) fn pairs(&mut self, key: &str) -> impl Iterator<Item = (&'a Key, Option<&'a str>)> {
        let entries = self.take(key).and_then(Node::as_map).into_iter().flatten();
        entries.map(|(key, value)| (key, value.as_text()))
    }

    /// Consumes a string-to-string mapping such as `labels`. Null values become empty strings.
    pub(crate) fn labels<M: FromIterator<(String, String)>>(&mut self, key: &str) -> M {
        let pairs = self.pairs(key);
        pairs.map(|(key, value)| (key.name.clone(), value.unwrap_or_default().to_owned())).collect()
    }

    /// Consumes `key` and converts its value with `parse`, reporting any error to `log`.
    pub(crate) fn parsed<T, E: ToString>(
        &mut self,
        key: &str,
        log: &mut Log,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Option<T> {
        let path = self.key_path(key);
        let node = self.take(key)?;
        let text = node.as_text()?;
        // A failed interpolation has already been reported.
        if text.contains('$') && log.has_error_at(node.location) {
            return None;
        }

        parse(text)
            .map_err(|error| log.error(node.location, format!("{path}: {}", error.to_string())))
            .ok()
    }

    /// Returns the unconsumed entries in file order.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (&'a str, &'a Node)> {
        self.entries.iter().map(|(key, node)| (key.name.as_str(), *node))
    }

    /// Reports every unconsumed key as unsupported, except for empty values and third-party
    /// extensions.
    pub(crate) fn finish(self, log: &mut Log) {
        for (key, node) in &self.entries {
            let is_extension = key.name.starts_with("x-") && !key.name.starts_with("x-shoal-");
            if !is_extension && !is_empty(node) {
                log.error(key.location, format!("{}: not supported yet", self.key_path(&key.name)));
            }
        }
    }
}

/// Returns whether the value is null, invalid, `false` or an empty list.
fn is_empty(node: &Node) -> bool {
    match &node.value {
        Value::Null | Value::Invalid | Value::Bool(false) => true,
        Value::List(items) => items.is_empty(),
        _ => false,
    }
}

/// Parses an integer of type `T`, for use with [`Section::parsed`].
pub(crate) fn parse_int<T: FromStr<Err = ParseIntError>>(text: &str) -> Result<T, ValueError> {
    text.parse::<T>().map_err(|error| match error.kind() {
        IntErrorKind::PosOverflow | IntErrorKind::NegOverflow => {
            ValueError::OutOfRange(text.to_owned())
        }
        _ if text.parse::<i64>().is_ok() => ValueError::Negative(text.to_owned()),
        _ => ValueError::NotInteger(text.to_owned()),
    })
}
