//! Parses untrusted JSON in bounded memory.
//!
//! Two bytes of input (`0,`) take about 100 bytes once parsed, so a 4 MB document can take 500 MB.
//! Values are therefore counted before parsing.

use serde::de::DeserializeOwned;

use shoal_files::truncate_text::excerpt;

/// Maximum number of keys and values in a document. An index with 100 platforms or a config with
/// 1,000 variables has a few thousand.
const MAX_VALUES: usize = 100_000;

/// A JSON parse error. Any quoted input is truncated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum JsonError {
    #[error("{0}")]
    Invalid(String),
    #[error("document contains more than {MAX_VALUES} values")]
    TooMany,
}

/// Parses a document, rejecting it if it has too many values.
pub(crate) fn read<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, JsonError> {
    if count_values(bytes) > MAX_VALUES {
        return Err(JsonError::TooMany);
    }
    serde_json::from_slice(bytes).map_err(|error| JsonError::Invalid(excerpt(&error.to_string())))
}

/// Returns an upper bound on the number of values. Each value after the first follows a `,`, `:`,
/// `[` or `{` outside a string.
fn count_values(bytes: &[u8]) -> usize {
    let mut count = 1;
    let mut in_string = false;
    let mut escaped = false;
    for byte in bytes {
        match (in_string, byte) {
            _ if escaped => escaped = false,
            (true, b'\\') => escaped = true,
            (_, b'"') => in_string = !in_string,
            (false, b',' | b':' | b'[' | b'{') => count += 1,
            _ => {}
        }
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_too_many_values_before_parsing() {
        assert_eq!(count_values(br#"{"a\\\",": [1, 2], "b": "[,,,"}"#), 7);
        let many = |count| format!("[{}0]", "0,".repeat(count));
        assert_eq!(read::<Vec<u8>>(many(MAX_VALUES).as_bytes()), Err(JsonError::TooMany));
        assert_eq!(read::<Vec<u8>>(many(1000).as_bytes()).unwrap().len(), 1001);
        let nested = "[".repeat(50_000);
        assert!(matches!(read::<serde_json::Value>(nested.as_bytes()), Err(JsonError::Invalid(_))));
    }

    #[test]
    fn error_message_is_truncated() {
        let long = format!("{:?}", "x".repeat(1 << 20));
        assert!(read::<u8>(long.as_bytes()).unwrap_err().to_string().len() < 1000);
    }
}
