//! Reads a project's mappings key by key into what the cluster wants: each key is taken once, and what
//! is left over is what the cluster can't do yet.

use std::num::{IntErrorKind, ParseIntError};
use std::str::FromStr;

use shoal_proto::ProtoDuration;
use shoal_proto::api::time::proto_duration;
use shoal_proto::units::duration;

use crate::diagnostic::Log;
use crate::tree::{Key, Node, Place, Value};

/// A mapping that is being read. Its values are what the table of the specification says, so that
/// only what the cluster wants besides is looked at.
pub(crate) struct Section<'a> {
    path: String,
    place: Place,
    entries: Vec<(&'a Key, &'a Node)>,
}

impl<'a> Section<'a> {
    pub(crate) fn of(path: &str, node: &'a Node) -> Self {
        let entries = node.as_map().into_iter().flatten().collect();
        Self { path: path.to_owned(), place: node.place, entries }
    }

    pub(crate) fn place(&self) -> Place {
        self.place
    }

    /// `services.web`
    pub(crate) fn path(&self) -> &str {
        &self.path
    }

    /// `services.web.image` for a key of this mapping.
    pub(crate) fn at(&self, key: &str) -> String {
        format!("{}.{key}", self.path)
    }

    /// Whether a key is there and has something, be it wrong.
    pub(crate) fn has(&self, key: &str) -> bool {
        self.place_of(key).is_some()
    }

    /// Of the value of a key that has something.
    pub(crate) fn place_of(&self, key: &str) -> Option<Place> {
        let (_, node) = self.entries.iter().find(|(own, _)| own.name == key)?;
        (node.value != Value::Null).then_some(node.place)
    }

    /// The value of a key; none when it has nothing that can be used.
    pub(crate) fn take(&mut self, key: &str) -> Option<&'a Node> {
        let index = self.entries.iter().position(|(own, _)| own.name == key)?;
        let (_, node) = self.entries.remove(index);
        (!matches!(node.value, Value::Null | Value::Wrong)).then_some(node)
    }

    /// What there won't be, with the reason.
    pub(crate) fn refuse(&mut self, key: &str, rule: &str, log: &mut Log) {
        let path = self.at(key);
        if let Some(node) = self.take(key).filter(|node| !is_empty(node)) {
            log.error(node.place, format!("{path}: {rule}"));
        }
    }

    /// What is taken and does nothing here, with what would.
    pub(crate) fn idle(&mut self, key: &str, rule: &str, log: &mut Log) {
        let path = self.at(key);
        if let Some(node) = self.take(key).filter(|node| !is_empty(node)) {
            log.warn(node.place, format!("{path}: has no effect: {rule}"));
        }
    }

    /// Passes over what means nothing to the cluster, or was used before.
    pub(crate) fn ignore(&mut self, keys: &[&str]) {
        self.entries.retain(|(own, _)| !keys.contains(&own.name.as_str()));
    }

    /// A mapping below this one.
    pub(crate) fn part(&mut self, key: &str) -> Option<Self> {
        let path = self.at(key);
        self.take(key).map(|node| Self::of(&path, node))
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

    /// Names and values, with nothing for those that have none.
    pub(crate) fn pairs(&mut self, key: &str) -> impl Iterator<Item = (&'a Key, Option<&'a str>)> {
        let entries = self.take(key).and_then(Node::as_map).into_iter().flatten();
        entries.map(|(key, value)| (key, value.as_text()))
    }

    /// Labels and the like.
    pub(crate) fn labels<M: FromIterator<(String, String)>>(&mut self, key: &str) -> M {
        let pairs = self.pairs(key);
        pairs.map(|(key, value)| (key.name.clone(), value.unwrap_or_default().to_owned())).collect()
    }

    /// A value of which the cluster wants more than the specification.
    pub(crate) fn parsed<T, E: ToString>(
        &mut self,
        key: &str,
        log: &mut Log,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Option<T> {
        let path = self.at(key);
        let node = self.take(key)?;
        // Of a variable that could not be replaced all is said.
        let text =
            node.as_text().filter(|text| !(text.contains('$') && log.has_error_at(node.place)))?;
        parse(text)
            .map_err(|error| log.error(node.place, format!("{path}: {}", error.to_string())))
            .ok()
    }

    /// Those that are left, in the order of the file.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (&'a str, &'a Node)> {
        self.entries.iter().map(|(key, node)| (key.name.as_str(), *node))
    }

    /// What is left can't be done yet.
    pub(crate) fn finish(self, log: &mut Log) {
        for (key, node) in &self.entries {
            let is_own = key.name.starts_with("x-") && !key.name.starts_with("x-shoal-");
            if !is_own && !is_empty(node) {
                log.error(key.place, format!("{}: not supported yet", self.at(&key.name)));
            }
        }
    }
}

/// Whether it says nothing.
fn is_empty(node: &Node) -> bool {
    match &node.value {
        Value::Null | Value::Wrong | Value::Bool(false) => true,
        Value::List(items) => items.is_empty(),
        _ => false,
    }
}

/// A whole number of a size, for [`Section::parsed`].
pub(crate) fn whole<T: FromStr<Err = ParseIntError>>(text: &str) -> Result<T, String> {
    text.parse::<T>().map_err(|error| match error.kind() {
        IntErrorKind::PosOverflow | IntErrorKind::NegOverflow => {
            format!("{text:?} is too large a number")
        }
        _ if text.parse::<i64>().is_ok() => {
            format!("{text:?} is negative; want a whole number, 0 or more")
        }
        _ => format!("{text:?} is not a whole number"),
    })
}
