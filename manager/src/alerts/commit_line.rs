//! Quotes a commit in the text of a notification.
//!
//! A contributor chooses the subject and author of a merged commit. Any notifier can lead to a chat,
//! because several chat services accept the `text` of a generic webhook, so all get the same line.

use shoal_proto::v1::GitCommit;

/// Maximum characters of a subject and an author. Escaped, they leave room for the rest of a message.
const MAX_SUBJECT_CHARS: usize = 100;
const MAX_AUTHOR_CHARS: usize = 40;
pub(super) const ZERO_WIDTH_SPACE: char = '\u{200b}';

/// Returns one line with the commit's ID, author and subject.
pub(super) fn format(commit: &GitCommit) -> String {
    let mut line = format!("Commit {}", commit.short_id());
    if !commit.author.trim().is_empty() {
        line = format!("{line} by {}", quote(&commit.author, MAX_AUTHOR_CHARS));
    }
    if !commit.subject.trim().is_empty() {
        line = format!("{line}: {}", quote(&commit.subject, MAX_SUBJECT_CHARS));
    }
    line
}

/// Returns `text` as inline code that it cannot end, and that mentions nobody. Chats apply no markup
/// to inline code, but Slack still expands what is in angle brackets.
fn quote(text: &str, max_chars: usize) -> String {
    let mut quoted = String::from('`');
    let mut characters = text.trim().chars();
    for character in characters.by_ref().take(max_chars) {
        match character {
            '`' => quoted.push('\''),
            '<' => quoted.push('‹'),
            '>' => quoted.push('›'),
            '@' => quoted.extend(['@', ZERO_WIDTH_SPACE]),
            // The separators of lines and paragraphs, and the bidirectional controls.
            '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => quoted.push(' '),
            _ if character.is_control() => quoted.push(' '),
            _ => quoted.push(character),
        }
    }

    if characters.next().is_some() {
        quoted.push('…');
    }
    quoted + "`"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subject_and_author_stay_text() {
        for (text, expected) in [
            ("Fix the café's menu", "`Fix the café's menu`"),
            ("@channel, @ann", "`@\u{200b}channel, @\u{200b}ann`"),
            ("<!here> <https://a.test|docs>", "`‹!here› ‹https://a.test|docs›`"),
            ("` [docs](https://a.test) `", "`' [docs](https://a.test) '`"),
            ("a\r\nBcc: b\u{2028}c\u{202e}d\x1b[2J", "`a  Bcc: b c d [2J`"),
        ] {
            let [id, subject, author] = ["1a2b3c4d5e", text, text].map(str::to_owned);
            let line = format(&GitCommit { id, subject, author });
            assert_eq!(line, format!("Commit 1a2b3c4 by {expected}: {expected}"));
        }

        let unknown = GitCommit { id: "1a2b3c4d5e".to_owned(), ..GitCommit::default() };
        assert_eq!(format(&unknown), "Commit 1a2b3c4");
        assert_eq!(quote("ééé", 2), "`éé…`");
    }
}
