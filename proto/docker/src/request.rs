//! Decodes the JSON documents that Docker clients send.

mod lenient;

use serde::de::DeserializeOwned;
use serde_json::Value;

use self::lenient::Lenient;

pub(crate) use self::lenient::field;

pub(crate) type Result<T> = std::result::Result<T, RequestError>;

/// The reason why a request is refused.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The request is malformed.
    #[error("{0}")]
    Invalid(String),
    /// The request needs a feature that only Docker has.
    #[error("Shoal does not support {feature}; {alternative}")]
    Unsupported {
        /// The feature or field.
        feature: String,
        /// A clause such as "use `ctl join`".
        alternative: String,
    },
}

impl RequestError {
    pub(crate) fn invalid(message: impl ToString) -> Self {
        Self::Invalid(message.to_string())
    }

    /// Creates an [`Unsupported`](Self::Unsupported) error.
    pub fn unsupported(feature: &str, alternative: &str) -> Self {
        Self::Unsupported { feature: feature.to_owned(), alternative: alternative.to_owned() }
    }
}

impl From<serde_json::Error> for RequestError {
    fn from(error: serde_json::Error) -> Self {
        Self::Invalid(format!("invalid JSON: {error}"))
    }
}

/// Decodes a document as dockerd does: field names are case-insensitive, `null` is the zero value,
/// and a string is also a list of one string.
///
/// # Errors
/// Fails if a value has the wrong type.
pub fn decode<T: DeserializeOwned>(document: &Value) -> Result<T> {
    Ok(T::deserialize(Lenient(document))?)
}

/// Checks that none of the `(path, alternative)` fields has a non-zero value.
///
/// A path such as `HostConfig.Mounts.ClusterOptions` applies to every element of a list, and `*`
/// matches every key of a map.
///
/// # Errors
/// Reports the first such field as unsupported.
pub fn refuse(document: &Value, fields: &[(&str, &str)]) -> Result<()> {
    match fields.iter().find(|(path, _)| is_set(document, path)) {
        Some((path, alternative)) => Err(RequestError::unsupported(path, alternative)),
        None => Ok(()),
    }
}

fn is_set(value: &Value, path: &str) -> bool {
    let (name, rest) = path.split_once('.').unwrap_or((path, ""));
    match value {
        Value::Array(items) => items.iter().any(|item| is_set(item, path)),
        Value::Object(fields) => fields.iter().any(|(key, value)| {
            (matches!(name, "" | "*") || key.eq_ignore_ascii_case(name)) && is_set(value, rest)
        }),
        _ if !path.is_empty() => false,
        Value::Null => false,
        Value::Bool(value) => *value,
        Value::Number(number) => number.as_f64() != Some(0.0),
        Value::String(text) => !text.is_empty(),
    }
}

/// Parses the value of an enum field. An empty value selects the first choice.
///
/// # Errors
/// Fails if the value is not among the choices.
pub fn choice<T: Copy>(field: &str, value: &str, choices: &[(&str, T)]) -> Result<T> {
    let found =
        choices.iter().find(|(name, _)| value.is_empty() || name.eq_ignore_ascii_case(value));
    found.map(|(_, choice)| *choice).ok_or_else(|| {
        let names: Vec<_> = choices.iter().map(|(name, _)| *name).collect();
        let names = names.join(", ");
        RequestError::invalid(format!("invalid {field} {value:?}; valid values: {names}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_only_fields_with_a_non_zero_value() {
        let json =
            r#"{"a":{"zero":{"n":0,"s":"","l":[]},"list":[{},{"x":1}],"map":{"k":{"x":true}}}}"#;
        let document: Value = serde_json::from_str(json).unwrap();
        let refused = |path| refuse(&document, &[(path, "")]).is_err();
        assert!(refused("A") && refused("A.List.X") && refused("A.Map.*.X"));
        assert!(!refused("A.Zero") && !refused("A.List.Y") && !refused("A.List.X.Y"));
    }
}
