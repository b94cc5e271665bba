//! YAML as a tree whose nodes know their place. Anchors, aliases and merge keys are resolved here.

mod tab_indent;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::rc::Rc;

use granit_parser::{Event, Parser, ScalarStyle, Span, StrInput, Tag as YamlTag, options};

use crate::diagnostic::Log;
use crate::number;
use crate::tree::{Key, Map, Node, Place, Tag, Value};

/// Of a node below the root, aliases replaced. What walks the tree calls itself so many times.
const MAX_DEPTH: usize = 100;
/// Of a file: each goes over all of those before.
const MAX_DOCUMENTS: usize = 100;

/// The documents of a file that have something in them; none, with an error in the log, when one can't
/// be read.
pub(crate) fn parse(file: u32, text: &str, log: &mut Log) -> Option<Vec<Node>> {
    // Some editors put it first; it is no part of the text.
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let text = tab_indent::replace(text);
    // A line that the file ends in has no end of its own, as in Compose.
    let options = options! { block_scalar_eof_without_line_feed: true, emit_comments: false };
    let events = Parser::new_from_str_with_options(&text, options);
    let mut builder = Builder { events, file, anchors: BTreeMap::new(), log };
    let mut documents = Vec::new();
    loop {
        match builder.next()? {
            (Event::StreamEnd, _) => return Some(documents),
            (Event::DocumentStart(..), _) => {
                let (event, span) = builder.next()?;
                if documents.len() == MAX_DOCUMENTS {
                    let place = builder.place(span.start.line(), span.start.col());
                    let rule = format!("the file has more than {MAX_DOCUMENTS} documents");
                    builder.log.error(place, rule);
                    return None;
                }
                let root = builder.build(event, span, 0)?;
                let is_empty = root.as_map().map_or(root.value == Value::Null, Map::is_empty);
                documents.extend(Some(root).filter(|_| !is_empty));
            }
            _ => {}
        }
    }
}

/// What an alias stands for.
struct Anchored {
    node: Node,
    /// Levels below the node.
    height: usize,
    /// Of the node with all below it.
    weight: usize,
}

struct Builder<'i, 'l> {
    events: Parser<'i, StrInput<'i>>,
    file: u32,
    anchors: BTreeMap<usize, Rc<Anchored>>,
    log: &'l mut Log,
}

impl<'i> Builder<'i, '_> {
    fn place(&self, line: usize, column: usize) -> Place {
        let number = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
        Place { file: self.file, line: number(line.max(1)), column: number(column + 1) }
    }

    fn next(&mut self) -> Option<(Event<'i>, Span)> {
        match self.events.next()? {
            Ok(next) => Some(next),
            Err(error) => {
                let mark = error.marker();
                let place = self.place(mark.line(), mark.col());
                self.log.error(place, format!("this is no YAML: {}", error.info()));
                None
            }
        }
    }

    /// None, with an error, when so much more, down to this depth, is too much.
    fn admit(&mut self, place: Place, depth: usize, weight: usize) -> Option<()> {
        if depth > MAX_DEPTH {
            let rule = "the file is nested too deep to be a compose file";
            self.log.error(place, format!("{rule}: more than {MAX_DEPTH} levels"));
            return None;
        }
        self.log.admit(place, weight)
    }

    fn build(&mut self, event: Event<'i>, span: Span, depth: usize) -> Option<Node> {
        let place = self.place(span.start.line(), span.start.col());
        self.admit(place, depth, 1)?;
        let (value, anchor, tag) = match event {
            Event::Scalar(text, style, anchor, tag) => {
                let is_text = style != ScalarStyle::Plain || is_core(tag.as_ref(), "str");
                let is_text = is_text || foreign(tag.as_deref()).is_some();
                let value = match is_text && !is_core(tag.as_ref(), "int") {
                    true => Value::Text(text.into_owned()),
                    false => scalar(&text),
                };
                (value, anchor, tag)
            }
            Event::Alias(anchor) => {
                let Some(anchored) = self.anchors.get(&anchor).cloned() else {
                    self.log.error(place, "this alias stands inside what it is an alias of");
                    return None;
                };
                self.admit(place, depth + anchored.height, anchored.weight)?;
                return Some(Node { place, ..anchored.node.clone() });
            }
            Event::SequenceStart(_, anchor, tag) => {
                let mut items = Vec::new();
                loop {
                    match self.next()? {
                        (Event::SequenceEnd, _) => break,
                        (event, span) => items.push(self.build(event, span, depth + 1)?),
                    }
                }
                (Value::List(items), anchor, tag)
            }
            Event::MappingStart(_, anchor, tag) => (self.mapping(depth)?, anchor, tag),
            _ => (Value::Null, 0, None),
        };
        let node = Node { tag: self.tag(place, tag.as_deref()), ..Node::new(place, value) };
        if anchor != 0 {
            let (height, weight) = (height(&node), node.weight());
            // The copy counts as well: anchors may stand inside anchors.
            self.admit(place, depth, weight)?;
            self.anchors.insert(anchor, Rc::new(Anchored { node: node.clone(), height, weight }));
        }
        Some(node)
    }

    /// Those that the compose specification knows; those of YAML itself are read with the value.
    fn tag(&mut self, place: Place, tag: Option<&YamlTag>) -> Tag {
        if let Some(name) = foreign(tag) {
            let rule = "has no effect: compose files have the tags !reset and !override";
            self.log.warn(place, format!("!{name} {rule}"));
        }
        match tag {
            Some(tag) if tag.handle() == "!" && tag.suffix() == "reset" => Tag::Reset,
            Some(tag) if tag.handle() == "!" && tag.suffix() == "override" => Tag::Override,
            _ => Tag::Merged,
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
                Value::List(_) | Value::Map(_) | Value::Wrong => {
                    self.log.error(key.place, "a key must be a text");
                    continue;
                }
            };
            let first = match name.as_str() {
                "<<" => merged.first().map(|(place, _): &(Place, Node)| *place),
                name => entries.get_key_value(name).map(|(first, _)| first.place),
            };
            if let Some(Place { line, .. }) = first {
                let rule = format!("is there twice; the first is in line {line}");
                self.log.error(key.place, format!("the key {name:?} {rule}"));
            } else if name == "<<" {
                merged.push((key.place, value));
            } else {
                entries.insert(Key { place: key.place, name }, value);
            }
        }
        for (_, value) in merged {
            self.merge(value, &mut entries);
        }
        Some(Value::Map(entries))
    }

    /// `<<: *other` and `<<: [*one, *two]`: keys that are not there yet.
    fn merge(&mut self, value: Node, entries: &mut Map) {
        match value.value {
            Value::Map(others) => {
                for (key, node) in others {
                    entries.entry(key).or_insert(node);
                }
            }
            Value::List(items) => items.into_iter().for_each(|item| self.merge(item, entries)),
            Value::Null => {}
            _ => self.log.error(value.place, "<< takes a mapping or a list of mappings"),
        }
    }
}

/// The name of a tag that other programs know, such as `!vault`. What has it is read without it, and a scalar is a
/// text then, as in Compose.
fn foreign(tag: Option<&YamlTag>) -> Option<&str> {
    let tag = tag.filter(|tag| tag.handle() == "!")?;
    Some(tag.suffix()).filter(|name| !["reset", "override"].contains(name))
}

/// Whether it is `!!str` and the like.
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

/// Whether a text without quotes is one.
pub(crate) fn is_text(text: &str) -> bool {
    matches!(scalar(text), Value::Text(_))
}

/// The core schema of YAML 1.2 (chapter 10.3.2).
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
