//! The Compose Specification as a schema: each attribute's type, merge rule and print rule. It
//! drives normalization, merging and printing.

mod build;
mod deploy;
mod ingress;
mod json_schema;
mod service;
mod top_level;

use crate::short_syntax::{self, Expand};
use crate::syntax_tree::{Node, Value};
use crate::value_error::ValueError;
pub use json_schema::json_schema;
use service::SERVICE;
use top_level::{CONFIG, MODEL, NETWORK, SECRET, VOLUME};

/// The type of a value in the schema.
#[derive(Clone, Copy)]
pub(crate) enum Kind {
    /// Any value, kept unchanged.
    Any,
    /// A string. Numbers are kept as written.
    Text,
    /// A string for which empty does not mean unset.
    Content,
    /// A label value. Null becomes an empty string.
    Value,
    /// A variable value. Null inherits the value from the environment.
    Variable,
    /// A string validated by the given function.
    Checked(fn(&str) -> Result<(), ValueError>),
    Bool,
    Integer,
    /// A non-negative integer.
    Count,
    Float,
    Bytes,
    Duration,
    /// A file mode.
    Mode,
    Choice(&'static [&'static str]),
    /// A host path. Relative paths are resolved against the project directory.
    Path,
    /// A build context: a host directory or a URL.
    Context,
    /// A command, as a string or a list. A later file replaces it entirely.
    Command,
    List(&'static Kind, MergeKey),
    /// A mapping with user-defined keys.
    Map(&'static Kind),
    Record(&'static [Attribute]),
    /// A record that is replaced instead of merged if the named attribute differs.
    TaggedRecord(&'static str, &'static [Attribute]),
    /// A record for which a bare string is shorthand for the named attribute.
    Named(&'static str, &'static Kind),
    /// A value with a short syntax, expanded by the given function.
    Short(Expand, &'static Kind),
    /// A scalar or a mapping. Two mappings are merged; otherwise the later value wins.
    Either(&'static Kind, &'static Kind),
}

/// The identity of list items during a merge. A later item replaces an earlier one with the same
/// key.
#[derive(Clone, Copy)]
pub(crate) enum MergeKey {
    /// The entire value, compared across files. Duplicates within the first file are kept.
    Whole,
    /// The text before `=`.
    Name,
    /// The value of the named attribute.
    Field(&'static str),
    /// The value of the named attribute. Matching items are merged, and items missing from the
    /// later file are dropped.
    Merged(&'static str),
    /// The string itself. The list is unordered.
    Text,
    By(fn(&Node) -> String),
}

/// The condition under which an attribute is printed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PrintRule {
    /// Printed unless false, 0 or empty.
    IfNonDefault,
    /// Printed if set.
    IfSet,
    /// Printed even if unset.
    Always,
    /// Printed only if false.
    IfFalse,
}

pub(crate) struct Attribute {
    pub(crate) name: &'static str,
    pub(crate) kind: Kind,
    pub(crate) show: PrintRule,
    /// `Some` if the attribute is required, with a possibly empty hint about the expected value.
    pub(crate) required: Option<&'static str>,
}

const fn attr(name: &'static str, kind: Kind) -> Attribute {
    Attribute { name, kind, show: PrintRule::IfNonDefault, required: None }
}

const fn required(name: &'static str, kind: Kind) -> Attribute {
    required_with_hint(name, kind, "")
}

const fn required_with_hint(name: &'static str, kind: Kind, hint: &'static str) -> Attribute {
    Attribute { name, kind, show: PrintRule::IfSet, required: Some(hint) }
}

const fn print_if_set(name: &'static str, kind: Kind) -> Attribute {
    Attribute { name, kind, show: PrintRule::IfSet, required: None }
}

const fn print_always(name: &'static str, kind: Kind) -> Attribute {
    Attribute { name, kind, show: PrintRule::Always, required: None }
}

const fn print_if_false(name: &'static str, kind: Kind) -> Attribute {
    Attribute { name, kind, show: PrintRule::IfFalse, required: None }
}

/// A list of strings.
const STRINGS: Kind = Kind::List(&Kind::Text, MergeKey::Whole);
/// A list of unique strings.
const SET: Kind = Kind::List(&Kind::Text, MergeKey::Name);
/// A `NAME: value` mapping or a list of `NAME=value` strings.
const LABELS: Kind = Kind::Short(short_syntax::pairs, &Kind::Map(&Kind::Value));
const VARIABLES: Kind = Kind::Short(short_syntax::pairs, &Kind::Map(&Kind::Variable));
/// A list of strings in which empty items, as from unset variables, are skipped as in Docker.
const NON_EMPTY_STRINGS: Kind = Kind::Short(short_syntax::drop_empty_items, &STRINGS);
const NON_EMPTY_SET: Kind = Kind::Short(short_syntax::drop_empty_items, &SET);
/// Free-form driver options.
const OPTIONS: Kind = Kind::Map(&Kind::Value);

pub(crate) const TOP_LEVEL: Kind = Kind::Record(&[
    attr("configs", Kind::Map(&Kind::Short(short_syntax::external, &Kind::Record(CONFIG)))),
    attr("include", Kind::List(&Kind::Named("path", &Kind::Record(INCLUDE)), MergeKey::Whole)),
    attr("models", Kind::Map(&Kind::Record(MODEL))),
    print_always("name", Kind::Text),
    attr("networks", Kind::Map(&Kind::Short(short_syntax::external, &Kind::Record(NETWORK)))),
    attr("secrets", Kind::Map(&Kind::Short(short_syntax::external, &Kind::Record(SECRET)))),
    print_always("services", Kind::Map(&Kind::Record(SERVICE))),
    attr("version", Kind::Text),
    attr("volumes", Kind::Map(&Kind::Short(short_syntax::volume_resource, &Kind::Record(VOLUME)))),
]);

const INCLUDE: &[Attribute] = &[
    attr("env_file", Kind::List(&Kind::Path, MergeKey::Whole)),
    required("path", Kind::List(&Kind::Path, MergeKey::Whole)),
    attr("project_directory", Kind::Path),
];

/// Shoal's extension attributes and where each is valid.
pub(crate) const EXTENSIONS: &[(&str, &str)] = &[
    ("x-shoal-affinity", "deploy.placement"),
    ("x-shoal-anti-affinity", "deploy.placement"),
    ("x-shoal-backup", "a volume at the top level or a bind mount"),
    ("x-shoal-canary", "deploy.update_config"),
    ("x-shoal-cloud-metadata", "the service itself"),
    ("x-shoal-disposable", "a volume at the top level, an anonymous volume or a bind mount"),
    ("x-shoal-docker-socket", "the service itself"),
    ("x-shoal-env", "an entry of a service's secrets or configs"),
    ("x-shoal-fencing", "the service itself"),
    ("x-shoal-http", "healthcheck"),
    ("x-shoal-image-update", "the service itself"),
    ("x-shoal-ingress", "the service itself"),
    ("x-shoal-live", "a bind mount"),
    ("x-shoal-max-concurrent", "deploy"),
    ("x-shoal-mirror", "a volume at the top level"),
    ("x-shoal-on-unhealthy", "the service itself"),
    ("x-shoal-priority", "deploy"),
    ("x-shoal-progress-deadline", "deploy.update_config"),
    ("x-shoal-proxy-protocol", "an entry of a service's ports"),
    ("x-shoal-replicas", "a volume at the top level or a bind mount"),
    ("x-shoal-schedule", "the service itself"),
    ("x-shoal-shared", "a volume at the top level or a bind mount"),
    ("x-shoal-sticky", "the service itself"),
    ("x-shoal-strategy", "deploy.placement"),
    ("x-shoal-timeout", "deploy"),
];

impl Kind {
    /// Returns whether `value` counts as unset. Docker Compose treats an empty string that way, as
    /// in `restart: ${RESTART-}`.
    pub(crate) fn is_unset(&self, value: &Value) -> bool {
        let is_text = matches!(self, Self::Text | Self::Checked(_) | Self::Path | Self::Context);
        is_text && matches!(value, Value::Text(text) if text.is_empty())
    }

    /// Returns whether this is a record with an attribute called `name`.
    pub(crate) fn has(&self, name: &str) -> bool {
        match *self {
            Self::Record(attributes) | Self::TaggedRecord(_, attributes) => {
                attribute(attributes, name).is_some()
            }
            Self::Named(_, kind) | Self::Short(_, kind) | Self::Either(_, kind) => kind.has(name),
            _ => false,
        }
    }

    /// Returns the type of the value under the key `name`.
    pub(crate) fn child(&self, name: &str) -> Option<&'static Self> {
        match *self {
            Self::Record(attributes) | Self::TaggedRecord(_, attributes) => {
                attribute(attributes, name).map(|attribute| &attribute.kind)
            }
            Self::Map(kind) => Some(kind),
            Self::Named(_, kind) | Self::Short(_, kind) | Self::Either(_, kind) => kind.child(name),
            _ => None,
        }
    }
}

/// Finds an attribute by binary search. `attributes` must be sorted by name.
pub(crate) fn attribute(
    attributes: &'static [Attribute],
    name: &str,
) -> Option<&'static Attribute> {
    let index = attributes.binary_search_by_key(&name, |attribute| attribute.name).ok()?;
    attributes.get(index)
}

#[cfg(test)]
mod tests {
    use super::{Kind, TOP_LEVEL};

    fn check(kind: &Kind) {
        match kind {
            Kind::Record(attributes) | Kind::TaggedRecord(_, attributes) => {
                let names: Vec<&str> = attributes.iter().map(|attribute| attribute.name).collect();
                assert!(names.is_sorted(), "{names:?}");
                attributes.iter().for_each(|attribute| check(&attribute.kind));
            }
            Kind::List(kind, _) | Kind::Map(kind) => check(kind),
            Kind::Named(_, kind) | Kind::Short(_, kind) | Kind::Either(_, kind) => check(kind),
            _ => {}
        }
    }

    #[test]
    fn attribute_tables_are_sorted() {
        check(&TOP_LEVEL);
    }
}
