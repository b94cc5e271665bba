//! The compose specification as a table: each attribute with what may stand there, how files are
//! merged in it, and how it is printed. Everything that reads, merges or prints goes by it.

mod build;
mod deploy;
mod service;
mod top_level;

use crate::short_syntax::{self, Expand};
use crate::tree::{Node, Value};
use crate::value_error::ValueError;
use service::SERVICE;
use top_level::{CONFIG, MODEL, NETWORK, SECRET, VOLUME};

/// What may stand at a place.
#[derive(Clone, Copy)]
pub(crate) enum Kind {
    /// Anything; it stays as it is.
    Any,
    /// As it is written, be it a number.
    Text,
    /// A text that is something where it is empty too.
    Content,
    /// Of a label: nothing is an empty text.
    Value,
    /// Of a variable: nothing is what it is outside.
    Variable,
    /// A text that keeps a rule.
    Checked(fn(&str) -> Result<(), ValueError>),
    Bool,
    Whole,
    /// A whole number, 0 or more.
    Count,
    Fraction,
    Bytes,
    Duration,
    /// Of a file.
    Mode,
    Choice(&'static [&'static str]),
    /// Of the host; relative ones are from the project's folder.
    Path,
    /// A folder of the host, or the address of what an image is built from.
    Context,
    /// A command line, or its words. The last file that has one has it alone.
    Words,
    List(&'static Kind, Same),
    /// By names that the file gives.
    Map(&'static Kind),
    Record(&'static [Attribute]),
    /// A record that only goes over another with the same of this attribute.
    RecordOf(&'static str, &'static [Attribute]),
    /// A text alone is this attribute of what follows.
    Named(&'static str, &'static Kind),
    /// Has a short form.
    Short(Expand, &'static Kind),
    /// A scalar, or a mapping; a mapping goes over one, and all else stands alone.
    Either(&'static Kind, &'static Kind),
}

/// Which items of a list are the same, so that the later one stands in the place of the earlier.
#[derive(Clone, Copy)]
pub(crate) enum Same {
    /// Those that say just the same in two files. What one file says twice is meant.
    Whole,
    /// Those with the same text before a `=`.
    Name,
    /// Those with the same text here.
    Of(&'static str),
    /// Those with the same text here, which are merged. Those that the later file lacks are gone.
    Merged(&'static str),
    /// Those with the same text; they are in no order.
    Text,
    By(fn(&Node) -> String),
}

/// When an attribute is printed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Show {
    /// When it is not what it would be anyway: false, 0 or empty.
    Told,
    /// When it is there.
    There,
    /// Also when it is not there.
    Always,
    /// When it is false.
    Denied,
}

pub(crate) struct Attribute {
    pub(crate) name: &'static str,
    pub(crate) kind: Kind,
    pub(crate) show: Show,
    /// What it stands in is nothing without it; and what to write, if that is not plain.
    pub(crate) needed: Option<&'static str>,
}

const fn a(name: &'static str, kind: Kind) -> Attribute {
    Attribute { name, kind, show: Show::Told, needed: None }
}

const fn needed(name: &'static str, kind: Kind) -> Attribute {
    wanted(name, kind, "")
}

const fn wanted(name: &'static str, kind: Kind, want: &'static str) -> Attribute {
    Attribute { name, kind, show: Show::There, needed: Some(want) }
}

const fn there(name: &'static str, kind: Kind) -> Attribute {
    Attribute { name, kind, show: Show::There, needed: None }
}

const fn always(name: &'static str, kind: Kind) -> Attribute {
    Attribute { name, kind, show: Show::Always, needed: None }
}

const fn denied(name: &'static str, kind: Kind) -> Attribute {
    Attribute { name, kind, show: Show::Denied, needed: None }
}

/// Any number of texts.
const TEXTS: Kind = Kind::List(&Kind::Text, Same::Whole);
/// Texts of which each is there once.
const SET: Kind = Kind::List(&Kind::Text, Same::Name);
/// `NAME: value`, or `NAME=value` in a list.
const LABELS: Kind = Kind::Short(short_syntax::pairs, &Kind::Map(&Kind::Value));
const VARIABLES: Kind = Kind::Short(short_syntax::pairs, &Kind::Map(&Kind::Variable));
/// Those that may come from variables without a value, where Docker passes over an empty one.
const GIVEN: Kind = Kind::Short(short_syntax::present, &TEXTS);
const GIVEN_SET: Kind = Kind::Short(short_syntax::present, &SET);
/// Options that something else understands.
const OPTIONS: Kind = Kind::Map(&Kind::Value);

pub(crate) const TOP: Kind = Kind::Record(&[
    a("configs", Kind::Map(&Kind::Short(short_syntax::external, &Kind::Record(CONFIG)))),
    a("include", Kind::List(&Kind::Named("path", &Kind::Record(INCLUDE)), Same::Whole)),
    a("models", Kind::Map(&Kind::Record(MODEL))),
    always("name", Kind::Text),
    a("networks", Kind::Map(&Kind::Short(short_syntax::external, &Kind::Record(NETWORK)))),
    a("secrets", Kind::Map(&Kind::Short(short_syntax::external, &Kind::Record(SECRET)))),
    always("services", Kind::Map(&Kind::Record(SERVICE))),
    a("version", Kind::Text),
    a("volumes", Kind::Map(&Kind::Short(short_syntax::volume_resource, &Kind::Record(VOLUME)))),
]);

const INCLUDE: &[Attribute] = &[
    a("env_file", Kind::List(&Kind::Path, Same::Whole)),
    needed("path", Kind::List(&Kind::Path, Same::Whole)),
    a("project_directory", Kind::Path),
];

/// Shoal's own attributes, each with where it has a meaning.
pub(crate) const EXTENSIONS: &[(&str, &str)] = &[
    ("x-shoal-affinity", "deploy.placement"),
    ("x-shoal-anti-affinity", "deploy.placement"),
    ("x-shoal-env", "an entry of a service's configs"),
    ("x-shoal-fencing", "the service itself"),
    ("x-shoal-max-concurrent", "deploy"),
    ("x-shoal-movable", "a volume at the top level"),
    ("x-shoal-priority", "deploy"),
    ("x-shoal-progress-deadline", "deploy.update_config"),
    ("x-shoal-proxy-protocol", "an entry of a service's ports"),
    ("x-shoal-schedule", "the service itself"),
    ("x-shoal-sticky", "the service itself"),
    ("x-shoal-strategy", "deploy.placement"),
];

impl Kind {
    /// Whether an attribute with this value says nothing: Compose takes an empty text for none, as in
    /// `restart: ${RESTART-}`.
    pub(crate) fn is_unsaid(&self, value: &Value) -> bool {
        let is_text = matches!(self, Self::Text | Self::Checked(_) | Self::Path | Self::Context);
        is_text && matches!(value, Value::Text(text) if text.is_empty())
    }

    /// Whether it is a mapping that has this attribute.
    pub(crate) fn has(&self, name: &str) -> bool {
        match *self {
            Self::Record(attributes) | Self::RecordOf(_, attributes) => {
                attribute(attributes, name).is_some()
            }
            Self::Named(_, kind) | Self::Short(_, kind) | Self::Either(_, kind) => kind.has(name),
            _ => false,
        }
    }

    /// What stands under a name of it.
    pub(crate) fn child(&self, name: &str) -> Option<&'static Self> {
        match *self {
            Self::Record(attributes) | Self::RecordOf(_, attributes) => {
                attribute(attributes, name).map(|attribute| &attribute.kind)
            }
            Self::Map(kind) => Some(kind),
            Self::Named(_, kind) | Self::Short(_, kind) | Self::Either(_, kind) => kind.child(name),
            _ => None,
        }
    }
}

/// Tables are in the order of the alphabet.
pub(crate) fn attribute(
    attributes: &'static [Attribute],
    name: &str,
) -> Option<&'static Attribute> {
    let index = attributes.binary_search_by_key(&name, |attribute| attribute.name).ok()?;
    attributes.get(index)
}

#[cfg(test)]
mod tests {
    use super::{Kind, TOP};

    fn check(kind: &Kind) {
        match kind {
            Kind::Record(attributes) | Kind::RecordOf(_, attributes) => {
                let names: Vec<&str> = attributes.iter().map(|one| one.name).collect();
                assert!(names.is_sorted(), "{names:?}");
                attributes.iter().for_each(|attribute| check(&attribute.kind));
            }
            Kind::List(kind, _) | Kind::Map(kind) => check(kind),
            Kind::Named(_, kind) | Kind::Short(_, kind) | Kind::Either(_, kind) => check(kind),
            _ => {}
        }
    }

    #[test]
    fn attributes_are_in_order_so_that_they_are_found() {
        check(&TOP);
    }
}
