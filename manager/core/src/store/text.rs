//! Limits on the length of text that nodes and clients supply.

/// Maximum length of a status message in bytes.
pub(crate) const MAX_TEXT_LEN: usize = 4096;
/// Maximum length of a name or address in bytes.
pub(crate) const MAX_NAME_LEN: usize = 253;

/// Returns at most `max_len` bytes of `text`. Copies the string, because truncating in place would
/// keep its capacity.
pub(crate) fn truncate(text: &str, max_len: usize) -> String {
    let end = (0..=max_len.min(text.len())).rfind(|end| text.is_char_boundary(*end));
    text[..end.unwrap_or(0)].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncation_releases_capacity() {
        let text = truncate(&"ä".repeat(1000), 5);
        assert_eq!((text.as_str(), text.capacity()), ("ää", 4));
    }
}
