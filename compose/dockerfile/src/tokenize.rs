//! Splits an instruction into words with their byte offsets (BuildKit's `parser/line_parsers.go`
//! and `split_command.go`). Variables are expanded later, so quotes and escapes are preserved
//! unless noted.

/// Word separators. A logical line never contains a newline.
const SPACES: [char; 5] = ['\t', '\u{b}', '\u{c}', '\r', ' '];

/// Splits `text` on whitespace, ignoring quotes.
pub(crate) fn plain(text: &str) -> Vec<(usize, &str)> {
    let mut end = 0;
    let words = text.split(SPACES).map(|word| {
        let start = end;
        // Every separator is one byte long.
        end += word.len() + 1;
        (start, word)
    });
    words.filter(|(_, word)| !word.is_empty()).collect()
}

/// Returns the first word and the offset of the remaining text.
pub(crate) fn first(text: &str) -> (&str, usize) {
    let end = text.find(SPACES).unwrap_or(text.len());
    let rest = text[end..].trim_start_matches(SPACES);
    (&text[..end], text.len() - rest.len())
}

/// Splits `text` on unquoted whitespace.
pub(crate) fn quoted(text: &str, escape: char) -> Vec<(usize, String)> {
    let mut words = Vec::new();
    let mut characters = text.char_indices().peekable();
    while let Some(&(start, next)) = characters.peek() {
        if next.is_whitespace() {
            characters.next();
            continue;
        }
        let mut word = String::new();
        let mut quote = None;
        while let Some((_, next)) =
            characters.next_if(|(_, next)| quote.is_some() || !next.is_whitespace())
        {
            if next == escape && quote != Some('\'') {
                // A trailing escape character is dropped.
                if let Some((_, escaped)) = characters.next() {
                    word.extend([next, escaped]);
                }
                continue;
            }
            quote = match quote {
                None if matches!(next, '\'' | '"') => Some(next),
                Some(own) if own == next => None,
                quote => quote,
            };
            word.push(next);
        }
        if !word.is_empty() {
            words.push((start, word));
        }
    }
    words
}

/// Returns the leading flags, with quotes and escapes removed, and the offset of the remaining
/// text. A lone `--` ends the flags.
pub(crate) fn options(text: &str, escape: char) -> (Vec<(usize, String)>, usize) {
    let mut options = Vec::new();
    let mut at = 0;
    loop {
        at = text.len() - text[at..].trim_start().len();
        if !text[at..].starts_with("--") {
            return (options, at);
        }
        let mut word = String::new();
        let mut quote = None;
        let mut characters = text[at..].chars();
        while let Some(next) = characters.next() {
            match quote {
                None if next.is_whitespace() => break,
                None if matches!(next, '\'' | '"') => quote = Some(next),
                Some(own) if own == next => quote = None,
                _ if next == escape => word.extend(characters.next()),
                _ => word.push(next),
            }
        }
        let start = std::mem::replace(&mut at, text.len() - characters.as_str().len());
        if word == "--" {
            return (options, text.len() - text[at..].trim_start().len());
        }
        options.push((start, word));
    }
}
