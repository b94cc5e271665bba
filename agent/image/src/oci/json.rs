//! JSON that others have written.
//!
//! Two bytes of a document, `0,`, take a hundred in memory once they are a value among others: four
//! megabytes take half a gigabyte. So values are counted before any is made.

use serde::de::DeserializeOwned;

use shoal_files::truncate::excerpt;

/// Values, keys included, in one document. An index with a hundred platforms, or a configuration
/// with a thousand variables, has some thousand.
const MAX_VALUES: usize = 100_000;

/// Why a document can't be read; foreign text in it is short.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum JsonError {
    #[error("{0}")]
    Invalid(String),
    #[error("it holds more than {MAX_VALUES} values")]
    TooMany,
}

/// Reads a document, unless it is built to take memory.
pub(crate) fn read<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, JsonError> {
    if values(bytes) > MAX_VALUES {
        return Err(JsonError::TooMany);
    }
    serde_json::from_slice(bytes).map_err(|error| JsonError::Invalid(excerpt(&error.to_string())))
}

/// No fewer than there are: each but the first follows one of these signs, outside of strings.
fn values(bytes: &[u8]) -> usize {
    let (mut count, mut in_string, mut escaped) = (1, false, false);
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
    fn documents_of_many_values_are_refused_before_they_are_read() {
        assert_eq!(values(br#"{"a\\\",": [1, 2], "b": "[,,,"}"#), 7);
        let many = |count| format!("[{}0]", "0,".repeat(count));
        assert_eq!(read::<Vec<u8>>(many(MAX_VALUES).as_bytes()), Err(JsonError::TooMany));
        assert_eq!(read::<Vec<u8>>(many(1000).as_bytes()).unwrap().len(), 1001);
        let nested = "[".repeat(50_000);
        assert!(matches!(read::<serde_json::Value>(nested.as_bytes()), Err(JsonError::Invalid(_))));
    }

    #[test]
    fn what_is_wrong_is_said_in_a_line() {
        let long = format!("{:?}", "x".repeat(1 << 20));
        assert!(read::<u8>(long.as_bytes()).unwrap_err().to_string().len() < 1000);
    }
}
