//! Normalizes a file's tree against the schema: coerces each value to its attribute's type, expands
//! short syntax, and reports invalid values with their locations.

use std::fmt::Display;

use shoal_proto::ByteSize;
use shoal_proto::text::suggest::{edit_distance, nearest};
use shoal_proto::units::duration;

use crate::diagnostic::{Log, MissingInput};
use crate::shellwords::{self, SplitCommand};
use crate::spec::{self, Attribute, EXTENSIONS, Kind};
use crate::syntax_tree::{Map, Node, SourceLocation, Tag, Value};
use crate::value_error::ValueError;
use crate::{go_format, merge, number, path};

/// Normalizer for the nodes of one file.
pub(crate) struct Reader<'a> {
    pub(crate) log: &'a mut Log,
    /// Base directory for relative paths.
    pub(crate) dir: &'a str,
    /// Home directory, used to expand `~`.
    pub(crate) home: Option<String>,
    /// Dotted path of the current node, such as `services.web.image`.
    pub(crate) path: String,
}

/// Keys of other products, each with the key to suggest in its place.
const SYNONYMS: [(&str, &str); 2] = [("compression", "compress"), ("scheme", "backend_tls")];

/// Returns the remedy for a key that Coolify adds to the format, in a mapping with `attributes`.
fn coolify_remedy(name: &str, attributes: &'static [Attribute]) -> Option<&'static str> {
    let is_mount = spec::attribute(attributes, "bind").is_some();
    match name {
        "exclude_from_hc" => Some("remove it"),
        "is_directory" | "isDirectory" if is_mount => Some("remove it"),
        "content" if is_mount => Some("save the text in the mount's source file, or use configs"),
        _ => None,
    }
}

impl Reader<'_> {
    /// Reports an error, prefixed with the path of the current node.
    pub(crate) fn error(&mut self, place: SourceLocation, rule: impl Display) {
        let message = match self.path.as_str() {
            // The document root has an empty path.
            "" => rule.to_string(),
            path => format!("{path}: {rule}"),
        };
        self.log.error(place, message);
    }

    /// Runs `work` with `name` appended to the current path.
    pub(crate) fn with_key<T>(&mut self, name: &str, work: impl FnOnce(&mut Self) -> T) -> T {
        let length = self.path.len();
        if length > 0 {
            self.path.push('.');
        }
        self.path.push_str(name);
        let result = work(self);
        self.path.truncate(length);
        result
    }

    /// Coerces `node` to `kind` in place, reporting any mismatch.
    pub(crate) fn read(&mut self, kind: &'static Kind, node: &mut Node) {
        if node.tag == Tag::Reset {
            node.value = Value::Null;
            return;
        }

        // Expand shorthand forms, and return early if there is nothing to coerce.
        match kind {
            _ if node.value == Value::Invalid => return,
            Kind::Any => return,
            Kind::Short(expand, long) => {
                expand(self, node);
                return self.read(long, node);
            }
            Kind::Named(name, long) => {
                if let Value::Text(_) | Value::Number(_) = node.value {
                    let text = std::mem::replace(&mut node.value, Value::Null);
                    node.value = Node::map(node.location, [((*name).to_owned(), text)]).value;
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

        // The node stays invalid unless the coercion succeeds.
        let value = std::mem::replace(&mut node.value, Value::Invalid);
        let read = match (kind, value) {
            (Kind::List(item, same), value) => self
                .list(item, node.location, value)
                .map(|items| Value::List(merge::dedup_by_key(*same, items))),
            (Kind::Map(kind), Value::Map(mut entries)) => {
                for (key, node) in &mut entries {
                    self.with_key(&key.name, |reader| reader.read(kind, node));
                }
                Ok(Value::Map(entries))
            }
            (Kind::Record(attributes) | Kind::TaggedRecord(_, attributes), Value::Map(entries)) => {
                Ok(Value::Map(self.record(attributes, entries)))
            }
            (Kind::Map(_) | Kind::Record(_) | Kind::TaggedRecord(..), other) => {
                Err(ValueError::Type { expected: "a mapping", found: other.describe() })
            }
            (Kind::Command, Value::List(items)) => {
                let count = items.iter().filter(|item| item.tag != Tag::Reset).count();
                let words = self.list(&Kind::Text, node.location, Value::List(items));
                // Dropping an invalid argument would change the command, so invalidate all of it.
                words.map(
                    |words| if words.len() == count { Value::List(words) } else { Value::Invalid },
                )
            }
            (kind, value) => self.scalar(kind, node.location, value),
        };

        match read {
            Ok(value) => node.value = value,
            Err(rule) => self.error(node.location, rule),
        }
    }

    /// Normalizes a list. A single scalar is accepted for a list of strings.
    fn list(
        &mut self,
        item: &'static Kind,
        place: SourceLocation,
        value: Value,
    ) -> Result<Vec<Node>, ValueError> {
        let is_text = matches!(item, Kind::Text | Kind::Value | Kind::Path);
        let mut items = match value {
            Value::List(items) => items,
            Value::Text(_) | Value::Number(_) | Value::Bool(_) if is_text => {
                vec![Node::new(place, value)]
            }
            other => return Err(ValueError::Type { expected: "a list", found: other.describe() }),
        };

        items.retain(|item| item.tag != Tag::Reset);
        for empty in items.iter().filter(|item| item.value == Value::Null) {
            self.error(
                empty.location,
                "the list has an empty item; remove it, or use \"\" for an empty string",
            );
        }
        items.iter_mut().for_each(|node| self.read(item, node));
        items.retain(|item| !matches!(item.value, Value::Null | Value::Invalid));
        Ok(items)
    }

    /// Normalizes a mapping with fixed keys. Unknown keys are errors, except for `x-` extensions
    /// outside `x-shoal-`.
    fn record(&mut self, attributes: &'static [Attribute], mut entries: Map) -> Map {
        entries.retain(|key, node| {
            if let Some(attribute) = spec::attribute(attributes, &key.name) {
                if attribute.kind.is_unset(&node.value) {
                    // The attribute counts as unset, which also resets values from earlier files.
                    *node = Node { tag: Tag::Reset, ..Node::new(node.location, Value::Null) };
                    return true;
                }
                self.with_key(attribute.name, |reader| reader.read(&attribute.kind, node));
                return true;
            }

            let name = key.name.as_str();
            if name.starts_with("x-") && !name.starts_with("x-shoal-") {
                return true;
            }
            // Skip the suggestion search once the error limit is reached.
            if self.log.is_full() {
                return false;
            }

            let message = self.unknown_key_message(attributes, name, node);
            self.error(key.location, message);
            node.value = Value::Invalid;
            true
        });
        entries
    }

    /// Explains that `name` is not among `attributes`, and suggests what the user may have meant.
    fn unknown_key_message(
        &self,
        attributes: &'static [Attribute],
        name: &str,
        value: &Node,
    ) -> String {
        if let Some(remedy) = coolify_remedy(name, attributes) {
            return format!("{name:?} works only in Coolify; {remedy}");
        }

        // The key may be valid elsewhere: a known extension, or a key of a nested mapping.
        let extension = EXTENSIONS.iter().find(|(extension, _)| *extension == name);
        let parent = attributes.iter().find(|attribute| attribute.kind.has(name));
        let valid_in =
            extension.map(|(_, valid_in)| *valid_in).or(parent.map(|attribute| attribute.name));

        let known = attributes.iter().map(|attribute| attribute.name);
        let synonym = SYNONYMS.iter().find(|(foreign, native)| {
            *foreign == name && spec::attribute(attributes, native).is_some()
        });
        let suggestion = synonym.map(|(_, native)| *native).or(nearest(name, known));

        // Version 1 of the file format had services at the top level.
        let is_service = self.path.is_empty()
            && ["image", "build"].into_iter().any(|key| value.get(key).is_some());
        match (valid_in, suggestion) {
            // For example, `network` is valid under `build`, but in a service it is probably a
            // typo.
            (Some(valid_in), Some(near)) if edit_distance(near, name) == 1 => {
                format!("{name:?} is not allowed here, only in {valid_in}; did you mean {near:?}?")
            }
            (Some(valid_in), _) => format!("{name:?} is not allowed here, only in {valid_in}"),
            (None, Some(near)) => format!("unknown key {name:?}; did you mean {near:?}?"),
            (None, None) if is_service => {
                format!("unknown key {name:?}; services must be defined under services:")
            }
            (None, None) => format!("unknown key {name:?}"),
        }
    }

    /// Coerces a scalar to `kind`, and returns it in canonical form.
    fn scalar(
        &mut self,
        kind: &Kind,
        place: SourceLocation,
        value: Value,
    ) -> Result<Value, ValueError> {
        let found = value.describe();
        if let Kind::Bool = kind {
            return match value {
                Value::Bool(flag) => Ok(Value::Bool(flag)),
                Value::Text(text) => self.parse_bool(place, &text).map(Value::Bool),
                _ => Err(ValueError::Type { expected: "true or false", found }),
            };
        }

        let is_number = matches!(value, Value::Number(_));
        let text = match value {
            Value::Text(text) | Value::Number(text) => text,
            Value::Bool(flag) => flag.to_string(),
            _ => return Err(ValueError::Type { expected: "a string", found }),
        };

        match kind {
            Kind::Integer => parse_integer(&text).map(|number| Value::Number(number.to_string())),
            Kind::Count => match parse_integer(&text)? {
                number @ 0.. => Ok(Value::Number(number.to_string())),
                _ => Err(ValueError::Negative(text)),
            },
            Kind::Checked(rule) => rule(&text).map(|()| Value::Text(text)),
            Kind::Float => match text.parse::<f64>() {
                Ok(number) if number.is_finite() => Ok(Value::Number(text)),
                _ => Err(ValueError::invalid("number", &text, "a value such as 0.5")),
            },
            Kind::Bytes => parse_bytes(&text).map(|bytes| Value::Text(bytes.to_string())),
            Kind::Duration => Ok(Value::Text(go_format::duration(duration::parse(&text)?))),
            Kind::Mode => self.mode(place, &text, is_number).map(Value::Text),
            Kind::Choice(known) => match known.contains(&text.as_str()) {
                true => Ok(Value::Text(text)),
                false => Err(ValueError::Choice { value: text, known }),
            },
            // Remote files are rejected later, when they are opened.
            Kind::Path if path::is_remote_file(&text) => Ok(Value::Text(text)),
            Kind::Path => self.absolute(&text).map(Value::Text),
            Kind::Context => match path::is_remote_context(&text) {
                true => Ok(Value::Text(text)),
                false => self.absolute(&text).map(Value::Text),
            },
            Kind::Command => self.split_command(place, &text),
            _ => Ok(Value::Text(text)),
        }
    }

    /// Splits a command string into a list of arguments.
    fn split_command(&mut self, place: SourceLocation, text: &str) -> Result<Value, ValueError> {
        let SplitCommand { words, rest } = shellwords::split(text)?;
        if !rest.is_empty() {
            let rule =
                "is ignored, as in Docker Compose, because the command does not run in a shell";
            let want =
                r#"use ["sh", "-c", "LINE"] to run a shell, or quote it to pass it as an argument"#;
            self.log.warn_at(place, &self.path, &format!("{rest:?} {rule}; {want}"));
        }
        // One node per word takes far more memory than the original string.
        if self.log.charge(place, words.len()).is_none() {
            return Ok(Value::Invalid);
        }
        Ok(Value::List(words.into_iter().map(|word| Node::text(place, word)).collect()))
    }

    /// Resolves a host path. If it needs an unknown home directory, records `HOME` as missing.
    pub(crate) fn absolute(&mut self, text: &str) -> Result<String, ValueError> {
        let resolved = path::absolute(self.dir, self.home.as_deref(), text);
        if resolved.is_err() {
            let hint = "an absolute path that replaces ~".to_owned();
            self.log.record_missing(MissingInput::RequiredVariable { name: "HOME".into(), hint });
        }
        Ok(resolved?)
    }

    /// Parses a boolean. The YAML 1.1 forms such as `yes` and `off` are accepted with a warning.
    fn parse_bool(&mut self, place: SourceLocation, text: &str) -> Result<bool, ValueError> {
        let flag = match text.to_ascii_lowercase().as_str() {
            "true" => return Ok(true),
            "false" => return Ok(false),
            "y" | "yes" | "on" => true,
            "n" | "no" | "off" => false,
            _ => return Err(ValueError::NotBoolean(text.to_owned())),
        };
        self.log.warn_at(
            place,
            &self.path,
            &format!("{text} is treated as {flag}; use {flag} instead"),
        );
        Ok(flag)
    }

    fn mode(
        &mut self,
        place: SourceLocation,
        text: &str,
        is_number: bool,
    ) -> Result<String, ValueError> {
        let mode = number::file_mode(text, is_number)?;
        if is_number && !text.starts_with('0') {
            let rule =
                format!("{text} has no leading 0 and is read as decimal, giving mode 0{mode:o}");
            self.log.warn_at(place, &self.path, &rule);
        }
        Ok(format!("0{mode:o}"))
    }
}

fn parse_integer(text: &str) -> Result<i64, ValueError> {
    let is_digits = |text: &str| text.trim_start_matches('-').bytes().all(|c| c.is_ascii_digit());
    match number::integer(text) {
        Some(number) => Ok(number),
        None if !text.is_empty() && is_digits(text) => Err(ValueError::OutOfRange(text.to_owned())),
        None => Err(ValueError::NotInteger(text.to_owned())),
    }
}

/// Parses a byte size such as `512m`. Negative numbers are accepted because they can mean
/// unlimited.
fn parse_bytes(text: &str) -> Result<i64, ValueError> {
    if let Ok(number) = text.parse::<i64>() {
        return Ok(number);
    }
    let size: ByteSize = text.parse()?;
    i64::try_from(size.0).map_err(|_| ValueError::SizeTooLarge(text.to_owned()))
}
