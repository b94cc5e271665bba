//! The syntax tree of a compose file. Each node has a source location and a merge tag.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};

use indexmap::IndexMap;

/// A location in a loaded file. Lines and columns are 1-based.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct SourceLocation {
    pub(crate) file: u32,
    pub(crate) line: u32,
    pub(crate) column: u32,
}

/// Number of bytes that count as one node toward the project size limit.
const BYTES_PER_NODE: usize = 128;

/// Converts a byte count to its weight in nodes.
pub(crate) fn weight_of(bytes: usize) -> usize {
    bytes / BYTES_PER_NODE
}

/// A node's merge behavior (Compose Specification, "Merge").
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Tag {
    #[default]
    Merged,
    /// `!reset`: removes the value set by earlier files.
    Reset,
    /// `!override`: replaces the earlier value instead of merging with it.
    Override,
}

/// Provenance of a node, recorded during loading.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Origin {
    #[default]
    Any,
    /// A bind source that belongs to the project: it was written as a relative path or is inside
    /// the project directory.
    Project,
    /// A service, secret or config from an included project, with the index of that project's
    /// environment.
    Environment(usize),
}

/// A value with its source location.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Node {
    pub(crate) location: SourceLocation,
    pub(crate) tag: Tag,
    pub(crate) origin: Origin,
    pub(crate) value: Value,
}

/// A YAML value. Unquoted scalars are typed by the YAML 1.2 core schema.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Value {
    Null,
    /// An invalid value whose error has already been logged.
    Invalid,
    Bool(bool),
    /// A number, kept as written until [`crate::normalize`] normalizes it for its attribute.
    Number(String),
    Text(String),
    List(Vec<Node>),
    Map(Map),
}

/// A mapping that preserves file order.
pub(crate) type Map = IndexMap<Key, Node>;

/// A mapping key. Equality and hashing use only the name.
#[derive(Debug, Clone)]
pub(crate) struct Key {
    pub(crate) location: SourceLocation,
    pub(crate) name: String,
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for Key {}

impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        // Must hash like `str`, which is used for lookups.
        self.name.as_str().hash(state);
    }
}

impl Borrow<str> for Key {
    fn borrow(&self) -> &str {
        &self.name
    }
}

impl Node {
    pub(crate) fn new(location: SourceLocation, value: Value) -> Self {
        Self { location, tag: Tag::Merged, origin: Origin::Any, value }
    }

    pub(crate) fn text(location: SourceLocation, text: impl Into<String>) -> Self {
        Self::new(location, Value::Text(text.into()))
    }

    /// Creates a mapping whose keys and values all have the same location.
    pub(crate) fn map(
        location: SourceLocation,
        entries: impl IntoIterator<Item = (String, Value)>,
    ) -> Self {
        let entries = entries.into_iter();
        let entries =
            entries.map(|(name, value)| (Key { location, name }, Self::new(location, value)));
        Self::new(location, Value::Map(entries.collect()))
    }

    /// Returns the node's direct children.
    pub(crate) fn children_mut(&mut self) -> Box<dyn Iterator<Item = &mut Self> + '_> {
        match &mut self.value {
            Value::List(items) => Box::new(items.iter_mut()),
            Value::Map(entries) => Box::new(entries.values_mut()),
            _ => Box::new(std::iter::empty()),
        }
    }

    /// Returns the size of this subtree in nodes. A long string counts as several nodes.
    pub(crate) fn weight(&self) -> usize {
        let entry = |(key, node): (&Key, &Self)| weight_of(key.name.len()) + node.weight();
        let contents: usize = match &self.value {
            Value::List(items) => items.iter().map(Self::weight).sum(),
            Value::Map(entries) => entries.iter().map(entry).sum(),
            Value::Text(text) | Value::Number(text) => weight_of(text.len()),
            _ => 0,
        };
        1 + contents
    }

    /// Compares two nodes by value, ignoring source locations.
    pub(crate) fn value_eq(&self, other: &Self) -> bool {
        match (&self.value, &other.value) {
            (Value::List(items), Value::List(others)) => {
                items.len() == others.len()
                    && items.iter().zip(others).all(|(item, other)| item.value_eq(other))
            }
            (Value::Map(entries), Value::Map(others)) => {
                let has_equal = |(key, node): (&Key, &Self)| {
                    others.get(key).is_some_and(|other| node.value_eq(other))
                };
                entries.len() == others.len() && entries.iter().all(has_equal)
            }
            (value, other) => value == other,
        }
    }

    /// Returns a canonical string that is identical for nodes with equal values.
    pub(crate) fn canonical_string(&self) -> String {
        match &self.value {
            Value::List(items) => {
                format!(
                    "[{}]",
                    items.iter().map(Self::canonical_string).collect::<Vec<_>>().join(",")
                )
            }
            Value::Map(entries) => {
                let sorted: BTreeMap<&str, &Self> =
                    entries.iter().map(|(key, node)| (key.name.as_str(), node)).collect();
                let sorted = sorted
                    .iter()
                    .map(|(name, node)| format!("{name:?}:{}", node.canonical_string()));
                format!("{{{}}}", sorted.collect::<Vec<_>>().join(","))
            }
            scalar => format!("{scalar:?}"),
        }
    }

    pub(crate) fn as_map(&self) -> Option<&Map> {
        match &self.value {
            Value::Map(entries) => Some(entries),
            _ => None,
        }
    }

    pub(crate) fn as_map_mut(&mut self) -> Option<&mut Map> {
        match &mut self.value {
            Value::Map(entries) => Some(entries),
            _ => None,
        }
    }

    /// Returns the mapping under `name`, creating it if it is missing or null.
    pub(crate) fn get_or_insert_map(&mut self, name: &str) -> Option<&mut Map> {
        let location = self.location;
        let entries = self.as_map_mut()?;
        let key = Key { location, name: name.to_owned() };
        let node = entries.entry(key).or_insert_with(|| Self::new(location, Value::Null));
        if node.value == Value::Null {
            node.value = Value::Map(Map::new());
        }
        node.as_map_mut()
    }

    /// Sets the entry `name` if it is missing or null.
    pub(crate) fn set_default(&mut self, name: &str, value: impl FnOnce() -> Value) {
        let location = self.location;
        let Some(entries) = self.as_map_mut() else { return };
        if entries.get(name).is_none_or(|node| node.value == Value::Null) {
            let key = Key { location, name: name.to_owned() };
            entries.insert(key, Self::new(location, value()));
        }
    }

    pub(crate) fn as_list(&self) -> &[Self] {
        match &self.value {
            Value::List(items) => items,
            _ => &[],
        }
    }

    /// Returns the text of a string or number.
    pub(crate) fn as_text(&self) -> Option<&str> {
        match &self.value {
            Value::Text(text) | Value::Number(text) => Some(text),
            _ => None,
        }
    }

    /// Returns the value under `name`, unless it is missing or null.
    pub(crate) fn get(&self, name: &str) -> Option<&Self> {
        self.as_map()?.get(name).filter(|node| node.value != Value::Null)
    }

    pub(crate) fn text_of(&self, name: &str) -> Option<&str> {
        self.get(name)?.as_text()
    }

    pub(crate) fn is_true(&self, name: &str) -> bool {
        self.get(name).is_some_and(|node| node.value == Value::Bool(true))
    }
}

impl Value {
    pub(crate) fn text(text: impl Into<String>) -> Self {
        Self::Text(text.into())
    }

    pub(crate) fn describe(&self) -> &'static str {
        match self {
            Self::Null | Self::Invalid => "nothing",
            Self::Bool(_) => "a boolean",
            Self::Number(_) => "a number",
            Self::Text(_) => "a string",
            Self::List(_) => "a list",
            Self::Map(_) => "a mapping",
        }
    }
}
