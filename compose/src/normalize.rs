//! Reads a file's tree by the table: each value becomes what its attribute wants, short forms become
//! long ones, and what fits nowhere is an error at its place.

use shoal_proto::ByteSize;
use shoal_proto::text::suggest::{any_of, nearest, slips};
use shoal_proto::units::duration;

use crate::diagnostic::Log;
use crate::shellwords::{self, Line};
use crate::spec::{self, Attribute, EXTENSIONS, Kind};
use crate::tree::{Map, Node, Place, Tag, Value};
use crate::{go_format, merge, number, path};

/// Reads the nodes of one file.
pub(crate) struct Reader<'a> {
    pub(crate) log: &'a mut Log,
    /// Relative paths are from here.
    pub(crate) folder: &'a str,
    /// What `~` is.
    pub(crate) home: Option<String>,
    /// `services.web.image`, of the node that is read.
    pub(crate) path: String,
}

impl Reader<'_> {
    /// An error about the node that is read, or one below it.
    pub(crate) fn refuse(&mut self, place: Place, rule: impl AsRef<str>) {
        let rule = rule.as_ref();
        let message = match self.path.as_str() {
            // The whole file has no path.
            "" => rule.to_owned(),
            path => format!("{path}: {rule}"),
        };
        self.log.error(place, message);
    }

    /// Does something below a name of the node that is read.
    pub(crate) fn below<T>(&mut self, name: &str, work: impl FnOnce(&mut Self) -> T) -> T {
        let length = self.path.len();
        if length > 0 {
            self.path.push('.');
        }
        self.path.push_str(name);
        let done = work(self);
        self.path.truncate(length);
        done
    }

    /// Makes the node what the attribute wants.
    pub(crate) fn read(&mut self, kind: &'static Kind, node: &mut Node) {
        if node.tag == Tag::Reset {
            node.value = Value::Null;
            return;
        }
        match kind {
            _ if node.value == Value::Wrong => return,
            Kind::Any => return,
            Kind::Short(expand, long) => {
                expand(self, node);
                return self.read(long, node);
            }
            Kind::Named(name, long) => {
                if let Value::Text(_) | Value::Number(_) = node.value {
                    let text = std::mem::replace(&mut node.value, Value::Null);
                    node.value = Node::map(node.place, [((*name).to_owned(), text)]).value;
                }
                return self.read(long, node);
            }
            Kind::Either(scalar, long) => {
                let is_map = matches!(node.value, Value::Map(_));
                return self.read(if is_map { long } else { scalar }, node);
            }
            Kind::Value if node.value == Value::Null => {
                node.value = Value::Text(String::new());
                return;
            }
            _ if node.value == Value::Null => return,
            _ => {}
        }
        let value = std::mem::replace(&mut node.value, Value::Wrong);
        let read = match (kind, value) {
            (Kind::List(item, same), value) => self
                .list(item, node.place, value)
                .map(|items| Value::List(merge::unique(*same, items))),
            (Kind::Map(kind), Value::Map(mut entries)) => {
                for (key, node) in &mut entries {
                    self.below(&key.name, |reader| reader.read(kind, node));
                }
                Ok(Value::Map(entries))
            }
            (Kind::Record(attributes) | Kind::RecordOf(_, attributes), Value::Map(entries)) => {
                Ok(Value::Map(self.record(attributes, entries)))
            }
            (Kind::Map(_) | Kind::Record(_) | Kind::RecordOf(..), other) => {
                Err(format!("want a mapping, found {}", other.describe()))
            }
            (Kind::Words, Value::List(items)) => {
                let count = items.iter().filter(|item| item.tag != Tag::Reset).count();
                let words = self.list(&Kind::Text, node.place, Value::List(items));
                // Without one of its words it is another command.
                words.map(|it| if it.len() == count { Value::List(it) } else { Value::Wrong })
            }
            (kind, value) => self.scalar(kind, node.place, value),
        };
        match read {
            Ok(value) => node.value = value,
            Err(rule) => self.refuse(node.place, rule),
        }
    }

    /// One text is a list of one.
    fn list(
        &mut self,
        item: &'static Kind,
        place: Place,
        value: Value,
    ) -> Result<Vec<Node>, String> {
        let is_text = matches!(item, Kind::Text | Kind::Value | Kind::Path);
        let mut items = match value {
            Value::List(items) => items,
            Value::Text(_) | Value::Number(_) | Value::Bool(_) if is_text => {
                vec![Node::new(place, value)]
            }
            other => return Err(format!("want a list, found {}", other.describe())),
        };
        items.retain(|item| item.tag != Tag::Reset);
        for empty in items.iter().filter(|item| item.value == Value::Null) {
            self.refuse(
                empty.place,
                "the list has an item with nothing in it; leave it out, or write \"\"",
            );
        }
        items.iter_mut().for_each(|node| self.read(item, node));
        items.retain(|item| !matches!(item.value, Value::Null | Value::Wrong));
        Ok(items)
    }

    /// What nobody knows is an error; `x-` keys are everyone's own, but for those of Shoal.
    fn record(&mut self, attributes: &'static [Attribute], mut entries: Map) -> Map {
        entries.retain(|key, node| {
            if let Some(attribute) = spec::attribute(attributes, &key.name) {
                if attribute.kind.is_unsaid(&node.value) {
                    // Nor is what files before say.
                    *node = Node { tag: Tag::Reset, ..Node::new(node.place, Value::Null) };
                    return true;
                }
                self.below(attribute.name, |reader| reader.read(&attribute.kind, node));
                return true;
            }
            let name = key.name.as_str();
            if name.starts_with("x-") && !name.starts_with("x-shoal-") {
                return true;
            }
            // What may be meant is not looked for in what is not shown.
            if self.log.is_full() {
                return false;
            }
            let home = EXTENSIONS.iter().find(|(extension, _)| *extension == name);
            let below = attributes.iter().find(|attribute| attribute.kind.has(name));
            let home = home.map(|(_, home)| *home).or(below.map(|attribute| attribute.name));
            let known = attributes.iter().map(|attribute| attribute.name);
            // In the first version of the format they stood at the top.
            let is_service = self.path.is_empty()
                && ["image", "build"].into_iter().any(|key| node.get(key).is_some());
            let rule = match (home, nearest(name, known)) {
                // As `network` in a service: builds have that, and who writes it means none.
                (Some(home), Some(near)) if slips(near, name) == 1 => {
                    format!("{name:?} has no meaning here, but in {home}; did you mean {near:?}?")
                }
                (Some(home), _) => format!("{name:?} has no meaning here, but in {home}"),
                (None, Some(near)) => format!("unknown key {name:?}; did you mean {near:?}?"),
                (None, None) if is_service => {
                    format!("unknown key {name:?}; a service stands below services:")
                }
                (None, None) => format!("unknown key {name:?}"),
            };
            self.refuse(key.place, rule);
            node.value = Value::Wrong;
            true
        });
        entries
    }

    fn scalar(&mut self, kind: &Kind, place: Place, value: Value) -> Result<Value, String> {
        let found = value.describe();
        if let Kind::Bool = kind {
            return match value {
                Value::Bool(flag) => Ok(Value::Bool(flag)),
                Value::Text(text) => self.flag(place, &text).map(Value::Bool),
                _ => Err(format!("want true or false, found {found}")),
            };
        }
        let is_number = matches!(value, Value::Number(_));
        let text = match value {
            Value::Text(text) | Value::Number(text) => text,
            Value::Bool(flag) => flag.to_string(),
            _ => return Err(format!("want a text, found {found}")),
        };
        match kind {
            Kind::Whole => whole(&text).map(|number| Value::Number(number.to_string())),
            Kind::Count => match whole(&text)? {
                number @ 0.. => Ok(Value::Number(number.to_string())),
                _ => Err(format!("{text:?} is negative; want a whole number, 0 or more")),
            },
            Kind::Checked(rule) => rule(&text).map(|()| Value::Text(text)),
            Kind::Fraction => match text.parse::<f64>() {
                Ok(number) if number.is_finite() => Ok(Value::Number(text)),
                _ => Err(format!("{text:?} is not a number such as 0.5")),
            },
            Kind::Bytes => bytes(&text).map(|bytes| Value::Text(bytes.to_string())),
            Kind::Duration => match duration::parse(&text) {
                Ok(duration) => Ok(Value::Text(go_format::duration(duration))),
                Err(error) => Err(error.to_string()),
            },
            Kind::Mode => self.mode(place, &text, is_number).map(Value::Text),
            Kind::Choice(known) => match known.contains(&text.as_str()) {
                true => Ok(Value::Text(text)),
                false => {
                    Err(format!("{text:?} is unknown; want {}", any_of(known.iter().copied())))
                }
            },
            // Whoever reads it says that nobody fetches it.
            Kind::Path if path::is_elsewhere(&text) => Ok(Value::Text(text)),
            Kind::Path => self.absolute(&text).map(Value::Text),
            Kind::Context => match path::is_remote(&text) {
                true => Ok(Value::Text(text)),
                false => self.absolute(&text).map(Value::Text),
            },
            Kind::Words => self.words(place, &text),
            _ => Ok(Value::Text(text)),
        }
    }

    fn words(&mut self, place: Place, text: &str) -> Result<Value, String> {
        let Line { words, rest } = shellwords::split(text)?;
        if !rest.is_empty() {
            let rule = "is left out, as in Compose: no shell reads the line";
            let want = r#"for one write ["sh", "-c", "LINE"], for an argument put it in quotes"#;
            self.log.warn(place, format!("{}: {rest:?} {rule}; {want}", self.path));
        }
        // They are far more than the text that they are in.
        if self.log.admit(place, words.len()).is_none() {
            return Ok(Value::Wrong);
        }
        Ok(Value::List(words.into_iter().map(|word| Node::text(place, word)).collect()))
    }

    pub(crate) fn absolute(&self, text: &str) -> Result<String, String> {
        path::absolute(self.folder, self.home.as_deref(), text)
    }

    /// As in YAML 1.1 too, which many still write.
    fn flag(&mut self, place: Place, text: &str) -> Result<bool, String> {
        let flag = match text.to_ascii_lowercase().as_str() {
            "true" => return Ok(true),
            "false" => return Ok(false),
            "y" | "yes" | "on" => true,
            "n" | "no" | "off" => false,
            _ => return Err(format!("want true or false, found {text:?}")),
        };
        self.log.warn(place, format!("{}: {text} counts as {flag}; write {flag}", self.path));
        Ok(flag)
    }

    fn mode(&mut self, place: Place, text: &str, is_number: bool) -> Result<String, String> {
        let mode = number::file_mode(text, is_number)?;
        if is_number && !text.starts_with('0') {
            let rule = format!("{text} without a 0 before it is decimal: 0{mode:o}");
            self.log.warn(place, format!("{}: {rule}", self.path));
        }
        Ok(format!("0{mode:o}"))
    }
}

fn whole(text: &str) -> Result<i64, String> {
    let is_long = |text: &str| text.trim_start_matches('-').bytes().all(|c| c.is_ascii_digit());
    match number::integer(text) {
        Some(number) => Ok(number),
        None if !text.is_empty() && is_long(text) => Err(format!("{text:?} is too large a number")),
        None => Err(format!("{text:?} is not a whole number")),
    }
}

/// `512m`, or a number below 0 where that means no limit.
fn bytes(text: &str) -> Result<i64, String> {
    if let Ok(number) = text.parse::<i64>() {
        return Ok(number);
    }
    let size: ByteSize = text
        .parse()
        .map_err(|error: shoal_proto::units::bytesize::ByteSizeError| error.to_string())?;
    i64::try_from(size.0).map_err(|_| format!("{text:?} is more than any machine has"))
}
