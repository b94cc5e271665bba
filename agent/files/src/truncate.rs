//! Foreign text in messages. Errors travel into logs, statuses and the replicated log, so what an
//! image or a server has written into them is cut to a length that people read.

/// Characters that are shown of one foreign text.
const LONGEST: usize = 200;

/// The beginning of a text, in one line.
#[must_use]
pub fn excerpt(text: &str) -> String {
    let mut characters = text.chars().filter(|character| !character.is_control());
    let mut shown: String = characters.by_ref().take(LONGEST).collect();
    if characters.next().is_some() {
        shown.push('…');
    }
    shown
}

/// The same for a name that need not be text, such as a path in an archive.
#[must_use]
pub fn excerpt_of(bytes: &[u8]) -> String {
    // No character is longer than four bytes.
    let enough = bytes.len().min(LONGEST * 4 + 4);
    excerpt(&String::from_utf8_lossy(&bytes[..enough]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_grows_by_a_line_at_most() {
        assert_eq!(excerpt("a\nb\u{1b}[1m"), "ab[1m");
        assert_eq!(excerpt(&"ü".repeat(1 << 20)).chars().count(), LONGEST + 1);
        assert_eq!(excerpt_of(&[b'x'; 1 << 20]).chars().count(), LONGEST + 1);
        assert_eq!(excerpt_of(b"etc/passwd"), "etc/passwd");
    }
}
