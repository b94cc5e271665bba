//! Errors from parsing and applying filters.

/// The reason why a filter is invalid.
#[derive(Debug, thiserror::Error)]
pub enum FilterError {
    /// The filter has no `=`.
    #[error("invalid filter {text:?}: expected KEY=VALUE; valid keys: {}", .keys.join(", "))]
    Syntax {
        /// The filter as given.
        text: String,
        /// The keys that the listing supports.
        keys: Vec<&'static str>,
    },
    /// The listing does not support the key.
    #[error("unknown filter {key:?}; valid keys: {}", .keys.join(", "))]
    UnknownKey {
        /// The key as given.
        key: String,
        /// The keys that the listing supports.
        keys: Vec<&'static str>,
    },
    /// The value is not valid for its key.
    #[error("{key}: invalid value {value:?}; expected {expected}")]
    InvalidValue {
        /// The filter's key.
        key: &'static str,
        /// The value as given.
        value: String,
        /// A description of the valid values.
        expected: String,
    },
    /// A `name` filter is not a valid regular expression.
    #[error("name: {0}")]
    Pattern(regex::Error),
    /// A `before` or `since` filter refers to an object that does not exist.
    #[error("{key}: no such {kind}: {name}")]
    NotFound {
        /// The filter's key.
        key: &'static str,
        /// The kind of object: `container` or `image`.
        kind: &'static str,
        /// The name or ID as given.
        name: String,
    },
}
