//! Splits command strings as Docker Compose does (go-shellwords), interpreting only quotes and
//! backslashes. No shell is involved, and parsing stops at the first shell operator.

/// A command line that cannot be split into words.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SplitError {
    #[error("{0:?}: trailing backslash")]
    TrailingBackslash(String),
    #[error("{text:?}: unterminated {opening}")]
    Unterminated { text: String, opening: String },
    #[error("{text:?}: unquoted {character} is shell syntax; quote it or use sh -c")]
    ShellSyntax { text: String, character: char },
}

/// A command string split into words.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SplitCommand<'a> {
    pub(crate) words: Vec<String>,
    /// Ignored text from the first shell operator onward, such as `&& b`. Empty if there is no
    /// operator.
    pub(crate) rest: &'a str,
}

/// Splits `text` into words. Spaces inside `$(…)` or backticks do not end a word.
///
/// # Errors
///
/// Returns an error for an unterminated quote, a trailing backslash or an unquoted parenthesis.
pub(crate) fn split(text: &str) -> Result<SplitCommand<'_>, SplitError> {
    let mut words = Vec::new();
    // The current word, which may be empty.
    let mut word: Option<String> = None;
    // The character that closes the current quote.
    let mut quote = None;
    let mut chars = text.char_indices();
    let mut rest = "";

    while let Some((at, c)) = chars.next() {
        match (c, quote) {
            ('\\', None | Some('"')) => match chars.next() {
                // Line continuation (POSIX, Shell Command Language, 2.2.1).
                Some((_, '\n')) => {}
                Some((_, 'n')) => word.get_or_insert_default().push('\n'),
                Some((_, 't')) => word.get_or_insert_default().push('\t'),
                Some((_, c)) => word.get_or_insert_default().push(c),
                None => return Err(SplitError::TrailingBackslash(text.to_owned())),
            },
            ('\\', Some('`' | ')')) => {
                let next = chars.next().map(|(_, next)| next);
                word.get_or_insert_default().extend(std::iter::once(c).chain(next));
            }
            (')', None) | ('(', Some(')')) => return Err(unquoted_error(text, c)),
            ('(', None) if word.as_ref().is_none_or(|word| !word.ends_with('$')) => {
                return Err(unquoted_error(text, c));
            }
            ('\'' | '"', Some(end)) if c == end => quote = None,
            ('\'' | '"', None) => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (' ' | '\t' | '\n' | '\r', None) => words.extend(word.take()),
            (';' | '&' | '|' | '<' | '>', None) => {
                // A preceding number is the redirected file descriptor, as in `2>&1`.
                let is_number = |word: &String| word.chars().all(|c| c.is_ascii_digit());
                let is_descriptor = |word: &String| c == '>' && !word.is_empty() && is_number(word);
                word = word.filter(|word| !is_descriptor(word));
                rest = &text[at..];
                break;
            }
            _ => {
                quote = quote_after(c, quote);
                word.get_or_insert_default().push(c);
            }
        }
    }

    if let Some(quote) = quote {
        let begin = if quote == ')' { "$(".to_owned() } else { quote.to_string() };
        return Err(SplitError::Unterminated { text: text.to_owned(), opening: begin });
    }
    words.extend(word);
    Ok(SplitCommand { words, rest })
}

/// Returns the closing character that is awaited after `c`, which may open or close a command
/// substitution.
fn quote_after(c: char, quote: Option<char>) -> Option<char> {
    match (c, quote) {
        ('`', None) => Some('`'),
        ('(', None) => Some(')'),
        ('`' | ')', Some(end)) if c == end => None,
        _ => quote,
    }
}

fn unquoted_error(text: &str, sign: char) -> SplitError {
    SplitError::ShellSyntax { text: text.to_owned(), character: sign }
}

#[cfg(test)]
mod tests {
    use super::split;

    #[test]
    fn splits_words_like_docker_compose() {
        for (text, words) in [
            ("a b  c", vec!["a", "b", "c"]),
            ("echo 'a b' \"c \\\" d\"", vec!["echo", "a b", "c \" d"]),
            ("a\\ b ''", vec!["a b", ""]),
            (r#""q\n" a\tb "\.js" 'a\nb' "a\\b""#, vec!["q\n", "a\tb", ".js", "a\\nb", "a\\b"]),
            ("run \\\n  --all", vec!["run", "--all"]),
            (
                "one\\\nword \"and\\\nthis\" 'not\\\nthis'",
                vec!["oneword", "andthis", "not\\\nthis"],
            ),
            ("at=$(date +'%s  x') `a b`c", vec!["at=$(date +'%s  x')", "`a b`c"]),
            (r"$(a \) b)c", vec![r"$(a \) b)c"]),
            ("", vec![]),
        ] {
            assert_eq!(split(text).unwrap().words, words, "{text}");
        }
        for text in ["'open", "\"open\\", "a $(b", "`a", "(a)", "a )", "a\\"] {
            assert!(split(text).is_err(), "{text}");
        }
    }

    #[test]
    fn stops_at_first_shell_operator() {
        for (text, words, rest) in [
            ("a && b 'c", vec!["a"], "&& b 'c"),
            ("a; b", vec!["a"], "; b"),
            ("a b 2>&1", vec!["a", "b"], ">&1"),
            ("a b2 >/dev/null", vec!["a", "b2"], ">/dev/null"),
            ("'a b'<c", vec!["a b"], "<c"),
            ("get http://host/?a=1&b=2", vec!["get", "http://host/?a=1"], "&b=2"),
            ("sh -c 'a && b; c'", vec!["sh", "-c", "a && b; c"], ""),
            ("a \\; '|' \"&&\" $(b | c)", vec!["a", ";", "|", "&&", "$(b | c)"], ""),
        ] {
            let line = split(text).unwrap();
            assert_eq!(
                (line.words, line.rest),
                (words.iter().map(|word| (*word).to_owned()).collect(), rest)
            );
        }
    }
}
