//! Command lines as Compose splits them (go-shellwords): quotes and backslashes, nothing else. No shell reads them:
//! where one would do something else, the line ends.

/// What a line says.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Line<'a> {
    pub(crate) words: Vec<String>,
    /// What is left out: all from the first sign on that is a shell's, as in `&& b`. Empty: nothing is.
    pub(crate) rest: &'a str,
}

/// Splits a text into words. What stands in `$(…)` or backquotes is of one word, with its spaces.
///
/// # Errors
/// A quote that is not closed, or parentheses without quotes.
pub(crate) fn split(text: &str) -> Result<Line<'_>, String> {
    let mut words = Vec::new();
    // The one at hand, which may be empty.
    let mut word: Option<String> = None;
    // What ends the quoted part at hand.
    let mut quote = None;
    let mut chars = text.char_indices();
    let mut rest = "";
    while let Some((at, c)) = chars.next() {
        match (c, quote) {
            ('\\', None | Some('"')) => match chars.next() {
                // It only continues the line (POSIX, Shell Command Language, 2.2.1).
                Some((_, '\n')) => {}
                Some((_, 'n')) => word.get_or_insert_default().push('\n'),
                Some((_, 't')) => word.get_or_insert_default().push('\t'),
                Some((_, c)) => word.get_or_insert_default().push(c),
                None => return Err(format!("{text:?}: a \\ with nothing behind it")),
            },
            ('\\', Some('`' | ')')) => {
                let next = chars.next().map(|(_, next)| next);
                word.get_or_insert_default().extend(std::iter::once(c).chain(next));
            }
            (')', None) | ('(', Some(')')) => return Err(outside(text, c)),
            ('(', None) if word.as_ref().is_none_or(|word| !word.ends_with('$')) => {
                return Err(outside(text, c));
            }
            ('\'' | '"', Some(end)) if c == end => quote = None,
            ('\'' | '"', None) => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (' ' | '\t' | '\n' | '\r', None) => words.extend(word.take()),
            (';' | '&' | '|' | '<' | '>', None) => {
                // The number before it says what is redirected, as in `2>&1`.
                let is_number = |word: &String| word.chars().all(|c| c.is_ascii_digit());
                word = word.filter(|word| c != '>' || word.is_empty() || !is_number(word));
                rest = &text[at..];
                break;
            }
            _ => {
                let own = word.get_or_insert_default();
                quote = match (c, quote) {
                    ('`', None) => Some('`'),
                    ('(', None) => Some(')'),
                    ('`' | ')', Some(end)) if c == end => None,
                    _ => quote,
                };
                own.push(c);
            }
        }
    }
    if let Some(quote) = quote {
        let begin = if quote == ')' { "$(".to_owned() } else { quote.to_string() };
        return Err(format!("{text:?}: a {begin} without its end"));
    }
    words.extend(word);
    Ok(Line { words, rest })
}

fn outside(text: &str, sign: char) -> String {
    format!("{text:?}: a {sign} outside of quotes, which is a shell's")
}

#[cfg(test)]
mod tests {
    use super::split;

    #[test]
    fn words_are_split_as_compose_does() {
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
    fn a_line_ends_where_only_a_shell_would_go_on() {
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
                (words.iter().map(|it| (*it).to_owned()).collect(), rest)
            );
        }
    }
}
