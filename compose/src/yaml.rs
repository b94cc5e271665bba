//! Parses YAML into a tree with source locations, resolving anchors, aliases and merge keys.

mod invisible;
mod tab_indent;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::rc::Rc;

use granit_parser::{Event, Parser, ScalarStyle, Span, StrInput, Tag as YamlTag, options};

use crate::diagnostic::Log;
use crate::number;
use crate::syntax_tree::{Key, Map, Node, SourceLocation, Tag, Value};

/// Maximum nesting depth after alias expansion. Bounds the recursion of all tree traversals.
const MAX_DEPTH: usize = 100;
/// Maximum number of documents per file. Each one is merged with all earlier documents.
const MAX_DOCUMENTS: usize = 100;
/// The parser's anchor ID for a node without an anchor.
const NO_ANCHOR: usize = 0;

/// Returns the non-empty documents of a file. On a parse error, logs it and returns `None`.
pub(crate) fn parse(file: u32, text: &str, log: &mut Log) -> Option<Vec<Node>> {
    let text = tab_indent::replace(text);
    // As in Docker Compose, a block scalar at the end of the file gets no implicit newline.
    let options = options! { block_scalar_eof_without_line_feed: true, emit_comments: false };
    let events = Parser::new_from_str_with_options(&text, options);
    let mut builder = Builder { events, text: &text, file, anchors: BTreeMap::new(), log };

    let mut documents = Vec::new();
    loop {
        match builder.next()? {
            (Event::StreamEnd, _) => return Some(documents),
            (Event::DocumentStart(..), _) => {
                let (event, span) = builder.next()?;
                if documents.len() == MAX_DOCUMENTS {
                    let location = builder.location(span.start.line(), span.start.col());
                    let rule = format!("the file has more than {MAX_DOCUMENTS} documents");
                    builder.log.error(location, rule);
                    return None;
                }
                let root = builder.build(event, span, 0)?;
                let is_empty = root.as_map().map_or(root.value == Value::Null, Map::is_empty);
                if !is_empty {
                    documents.push(root);
                }
            }
            _ => {}
        }
    }
}

/// An anchored node that aliases can refer to.
struct Anchor {
    node: Node,
    /// Number of levels below the node.
    height: usize,
    /// Size of the subtree in nodes.
    weight: usize,
}

struct Builder<'i, 'l> {
    events: Parser<'i, StrInput<'i>>,
    text: &'i str,
    file: u32,
    anchors: BTreeMap<usize, Rc<Anchor>>,
    log: &'l mut Log,
}

impl<'i> Builder<'i, '_> {
    fn location(&self, line: usize, column: usize) -> SourceLocation {
        let number = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
        SourceLocation { file: self.file, line: number(line.max(1)), column: number(column + 1) }
    }

    fn next(&mut self) -> Option<(Event<'i>, Span)> {
        match self.events.next()? {
            Ok(next) => Some(next),
            Err(error) => {
                let mark = error.marker();
                let (line, column, message) =
                    match invisible::cause_of_error(self.text, mark.line()) {
                        Some((line, column, found)) => (line, column, invisible::message(found)),
                        None => {
                            (mark.line(), mark.col(), format!("invalid YAML: {}", error.info()))
                        }
                    };
                let location = self.location(line, column);
                self.log.error(location, message);
                None
            }
        }
    }

    /// Enforces the depth and size limits. Logs an error and returns `None` if either is exceeded.
    fn check_limits(
        &mut self,
        location: SourceLocation,
        depth: usize,
        weight: usize,
    ) -> Option<()> {
        if depth > MAX_DEPTH {
            let rule = "the compose file is nested too deeply";
            self.log.error(location, format!("{rule}: more than {MAX_DEPTH} levels"));
            return None;
        }
        self.log.charge(location, weight)
    }

    /// Builds the node that starts with `event`. On a fatal error, logs it and returns `None`.
    fn build(&mut self, event: Event<'i>, span: Span, depth: usize) -> Option<Node> {
        let location = self.location(span.start.line(), span.start.col());
        self.check_limits(location, depth, 1)?;

        let (value, anchor, tag) = match event {
            Event::Scalar(text, style, anchor, tag) => {
                let is_quoted_or_block = style != ScalarStyle::Plain;
                if !is_quoted_or_block && let Some(found) = invisible::in_plain_scalar(&text) {
                    self.log.error(location, invisible::message(found));
                    return None;
                }

                let has_text_tag =
                    is_core(tag.as_ref(), "str") || unknown_tag(tag.as_deref()).is_some();
                let is_text = (is_quoted_or_block || has_text_tag) && !is_core(tag.as_ref(), "int");
                let value = match is_text {
                    true => Value::Text(text.into_owned()),
                    false => scalar(&text),
                };
                (value, anchor, tag)
            }
            Event::Alias(anchor) => {
                let Some(anchored) = self.anchors.get(&anchor).cloned() else {
                    self.log.error(
                        location,
                        "recursive alias: it refers to an anchor that contains it",
                    );
                    return None;
                };
                self.check_limits(location, depth + anchored.height, anchored.weight)?;
                return Some(Node { location, ..anchored.node.clone() });
            }
            Event::SequenceStart(_, anchor, tag) => (self.sequence(depth)?, anchor, tag),
            Event::MappingStart(_, anchor, tag) => (self.mapping(depth)?, anchor, tag),
            _ => (Value::Null, NO_ANCHOR, None),
        };

        let node = Node { tag: self.tag(location, tag.as_deref()), ..Node::new(location, value) };
        if anchor != NO_ANCHOR {
            let height = height(&node);
            let weight = node.weight();
            // Charge for the stored copy too, because anchors can be nested.
            self.check_limits(location, depth, weight)?;
            self.anchors.insert(anchor, Rc::new(Anchor { node: node.clone(), height, weight }));
        }
        Some(node)
    }

    /// Converts `!reset` and `!override`, and warns about other custom tags. Core YAML tags are
    /// handled with the value.
    fn tag(&mut self, location: SourceLocation, tag: Option<&YamlTag>) -> Tag {
        if let Some(name) = unknown_tag(tag) {
            let rule = "has no effect: only the tags !reset and !override are supported";
            self.log.warn(location, format!("!{name} {rule}"));
        }
        match tag {
            Some(tag) if tag.handle() == "!" && tag.suffix() == "reset" => Tag::Reset,
            Some(tag) if tag.handle() == "!" && tag.suffix() == "override" => Tag::Override,
            _ => Tag::Merged,
        }
    }

    fn sequence(&mut self, depth: usize) -> Option<Value> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                (Event::SequenceEnd, _) => return Some(Value::List(items)),
                (event, span) => items.push(self.build(event, span, depth + 1)?),
            }
        }
    }

    fn mapping(&mut self, depth: usize) -> Option<Value> {
        let mut entries = Map::new();
        let mut merged = Vec::new();
        loop {
            let (event, span) = match self.next()? {
                (Event::MappingEnd, _) => break,
                next => next,
            };
            let key = self.build(event, span, depth + 1)?;
            let (event, span) = self.next()?;
            let value = self.build(event, span, depth + 1)?;

            let name = match key.value {
                Value::Text(name) | Value::Number(name) => name,
                Value::Bool(value) => value.to_string(),
                Value::Null => String::new(),
                Value::List(_) | Value::Map(_) | Value::Invalid => {
                    self.log.error(key.location, "a key must be a string");
                    continue;
                }
            };

            let earlier_definition = match name.as_str() {
                "<<" => merged.first().map(|(location, _): &(SourceLocation, Node)| *location),
                name => entries.get_key_value(name).map(|(first, _)| first.location),
            };
            if let Some(SourceLocation { line, .. }) = earlier_definition {
                let rule = format!("is already defined on line {line}");
                self.log.error(key.location, format!("the key {name:?} {rule}"));
            } else if name == "<<" {
                merged.push((key.location, value));
            } else {
                entries.insert(Key { location: key.location, name }, value);
            }
        }

        for (_, value) in merged {
            self.merge(value, &mut entries);
        }
        Some(Value::Map(entries))
    }

    /// Applies a merge key (`<<: *other` or `<<: [*one, *two]`) without overriding existing keys.
    fn merge(&mut self, value: Node, entries: &mut Map) {
        match value.value {
            Value::Map(others) => {
                for (key, node) in others {
                    entries.entry(key).or_insert(node);
                }
            }
            Value::List(items) => items.into_iter().for_each(|item| self.merge(item, entries)),
            Value::Null => {}
            _ => self.log.error(value.location, "<< takes a mapping or a list of mappings"),
        }
    }
}

/// Returns the name of an unknown custom tag such as `!vault`. As in Docker Compose, the tag is
/// ignored and a tagged scalar is a string.
fn unknown_tag(tag: Option<&YamlTag>) -> Option<&str> {
    let tag = tag.filter(|tag| tag.handle() == "!")?;
    Some(tag.suffix()).filter(|name| !["reset", "override"].contains(name))
}

/// Returns whether `tag` is the core schema tag `name`, such as `!!str`.
fn is_core(tag: Option<&Cow<'_, YamlTag>>, name: &str) -> bool {
    tag.is_some_and(|tag| tag.is_yaml_core_schema_tag(name))
}

fn height(node: &Node) -> usize {
    match &node.value {
        Value::List(items) => items.iter().map(|item| 1 + height(item)).max().unwrap_or(0),
        Value::Map(entries) => entries.values().map(|node| 1 + height(node)).max().unwrap_or(0),
        _ => 0,
    }
}

/// Returns whether `text` parses as a string when unquoted.
pub(crate) fn is_text(text: &str) -> bool {
    matches!(scalar(text), Value::Text(_))
}

/// Resolves an unquoted scalar by the YAML 1.2 core schema (section 10.3.2).
fn scalar(text: &str) -> Value {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => return Value::Null,
        "true" | "True" | "TRUE" => return Value::Bool(true),
        "false" | "False" | "FALSE" => return Value::Bool(false),
        _ => {}
    }
    match number::is_number(text) {
        true => Value::Number(text.to_owned()),
        false => Value::Text(text.to_owned()),
    }
}
