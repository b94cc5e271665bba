//! Truncates untrusted text for error messages. Errors end up in logs, statuses and the Raft log,
//! so text from an image or a server must be kept short.

/// Maximum number of characters in an excerpt.
const MAX_CHARS: usize = 200;

/// Removes control characters from `text` and truncates it to 200 characters.
#[must_use]
pub fn excerpt(text: &str) -> String {
    let mut characters = text.chars().filter(|character| !character.is_control());
    let mut shown: String = characters.by_ref().take(MAX_CHARS).collect();
    if characters.next().is_some() {
        shown.push('…');
    }
    shown
}

/// Returns an [`excerpt`] of bytes that may not be UTF-8, such as a path in an archive.
#[must_use]
pub fn excerpt_bytes(bytes: &[u8]) -> String {
    // A UTF-8 character is at most four bytes long.
    let enough = bytes.len().min(MAX_CHARS * 4 + 4);
    excerpt(&String::from_utf8_lossy(&bytes[..enough]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excerpt_is_one_bounded_line() {
        assert_eq!(excerpt("a\nb\u{1b}[1m"), "ab[1m");
        assert_eq!(excerpt(&"ü".repeat(1 << 20)).chars().count(), MAX_CHARS + 1);
        assert_eq!(excerpt_bytes(&[b'x'; 1 << 20]).chars().count(), MAX_CHARS + 1);
        assert_eq!(excerpt_bytes(b"etc/passwd"), "etc/passwd");
    }
}
