//! A compose file as a tree whose nodes know where they stand, and how they go over what files
//! before say.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};

use indexmap::IndexMap;

/// A place in one of the files that were read; lines and columns from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct Place {
    pub(crate) file: u32,
    pub(crate) line: u32,
    pub(crate) column: u32,
}

/// Bytes that weigh as much as a node.
const BYTES_OF_A_NODE: usize = 128;

/// What so many bytes weigh, in nodes.
pub(crate) fn weight_of(bytes: usize) -> usize {
    bytes / BYTES_OF_A_NODE
}

/// What a node asks of the merge (compose specification, "Merge").
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Tag {
    #[default]
    Merged,
    /// `!reset`: nothing is there, whatever files before say.
    Reset,
    /// `!override`: it stands for itself.
    Override,
}

/// What is known of how a node was read, which no file says.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Origin {
    #[default]
    Any,
    /// The source of a bind mount is the project's and not any host's: it was written as a relative path, or is in
    /// the project's folder.
    Project,
    /// With what number a service, secret or config of an included project finds the variables that it is read
    /// with later.
    Environment(usize),
}

/// A value and where it stands.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Node {
    pub(crate) place: Place,
    pub(crate) tag: Tag,
    pub(crate) origin: Origin,
    pub(crate) value: Value,
}

/// A scalar that is not quoted has the type that YAML 1.2's core schema gives it.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Value {
    Null,
    /// Something that can't be read; the log says why.
    Wrong,
    Bool(bool),
    /// As written, until [`crate::normalize`] has seen what it is for.
    Number(String),
    Text(String),
    List(Vec<Node>),
    Map(Map),
}

/// In the order of the file.
pub(crate) type Map = IndexMap<Key, Node>;

/// Found by its name alone.
#[derive(Debug, Clone)]
pub(crate) struct Key {
    pub(crate) place: Place,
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
        // As a `str` does, which keys are looked up by.
        self.name.as_str().hash(state);
    }
}

impl Borrow<str> for Key {
    fn borrow(&self) -> &str {
        &self.name
    }
}

impl Node {
    pub(crate) fn new(place: Place, value: Value) -> Self {
        Self { place, tag: Tag::Merged, origin: Origin::Any, value }
    }

    pub(crate) fn text(place: Place, text: impl Into<String>) -> Self {
        Self::new(place, Value::Text(text.into()))
    }

    /// A mapping of what is given, all at one place.
    pub(crate) fn map(place: Place, entries: impl IntoIterator<Item = (String, Value)>) -> Self {
        let entries = entries.into_iter();
        let entries = entries.map(|(name, value)| (Key { place, name }, Self::new(place, value)));
        Self::new(place, Value::Map(entries.collect()))
    }

    /// The nodes right below it.
    pub(crate) fn children_mut(&mut self) -> Box<dyn Iterator<Item = &mut Self> + '_> {
        match &mut self.value {
            Value::List(items) => Box::new(items.iter_mut()),
            Value::Map(entries) => Box::new(entries.values_mut()),
            _ => Box::new(std::iter::empty()),
        }
    }

    /// How much it is, with what is below it: nodes, of which a long text is several.
    pub(crate) fn weight(&self) -> usize {
        let entry = |(key, node): (&Key, &Self)| weight_of(key.name.len()) + node.weight();
        let own: usize = match &self.value {
            Value::List(items) => items.iter().map(Self::weight).sum(),
            Value::Map(entries) => entries.iter().map(entry).sum(),
            Value::Text(text) | Value::Number(text) => weight_of(text.len()),
            _ => 0,
        };
        1 + own
    }

    /// Whether both say the same, wherever they stand.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        match (&self.value, &other.value) {
            (Value::List(own), Value::List(others)) => {
                own.len() == others.len()
                    && own.iter().zip(others).all(|(one, other)| one.is_same(other))
            }
            (Value::Map(own), Value::Map(others)) => {
                let is_there = |(key, node): (&Key, &Self)| {
                    others.get(key).is_some_and(|other| node.is_same(other))
                };
                own.len() == others.len() && own.iter().all(is_there)
            }
            (own, other) => own == other,
        }
    }

    /// The same text for all that say the same, wherever they stand.
    pub(crate) fn said(&self) -> String {
        match &self.value {
            Value::List(items) => {
                format!("[{}]", items.iter().map(Self::said).collect::<Vec<_>>().join(","))
            }
            Value::Map(entries) => {
                let said: BTreeMap<&str, &Self> =
                    entries.iter().map(|(key, node)| (key.name.as_str(), node)).collect();
                let said = said.iter().map(|(name, node)| format!("{name:?}:{}", node.said()));
                format!("{{{}}}", said.collect::<Vec<_>>().join(","))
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

    /// The mapping under a name of a mapping; a new one where nothing is.
    pub(crate) fn below(&mut self, name: &str) -> Option<&mut Map> {
        let place = self.place;
        let entries = self.as_map_mut()?;
        let key = Key { place, name: name.to_owned() };
        let node = entries.entry(key).or_insert_with(|| Self::new(place, Value::Null));
        if node.value == Value::Null {
            node.value = Value::Map(Map::new());
        }
        node.as_map_mut()
    }

    /// Gives a mapping what it has where the file does not say it.
    pub(crate) fn usual(&mut self, name: &str, value: impl FnOnce() -> Value) {
        let place = self.place;
        let Some(entries) = self.as_map_mut() else { return };
        if entries.get(name).is_none_or(|node| node.value == Value::Null) {
            let key = Key { place, name: name.to_owned() };
            entries.insert(key, Self::new(place, value()));
        }
    }

    pub(crate) fn as_list(&self) -> &[Self] {
        match &self.value {
            Value::List(items) => items,
            _ => &[],
        }
    }

    /// The text of a text or number.
    pub(crate) fn as_text(&self) -> Option<&str> {
        match &self.value {
            Value::Text(text) | Value::Number(text) => Some(text),
            _ => None,
        }
    }

    /// What stands under a name of a mapping, if anything.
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
            Self::Null | Self::Wrong => "nothing",
            Self::Bool(_) => "true or false",
            Self::Number(_) => "a number",
            Self::Text(_) => "a text",
            Self::List(_) => "a list",
            Self::Map(_) => "a mapping",
        }
    }
}
