//! Finds the characters that look like YAML's spaces, but are text to the parser. Web pages and word
//! processors put them into copied examples.

use crate::text::{describe_invisible, is_invisible, lines};

/// Returns the error for such a character.
pub(super) fn message(character: char) -> String {
    format!("invalid YAML: found {}", describe_invisible(character))
}

/// Returns the character that keeps an unquoted scalar from being what it looks like: one at either
/// end, or one in place of the space after a key or a dash. Those between words are kept.
pub(super) fn in_plain_scalar(text: &str) -> Option<char> {
    let last = text.chars().next_back().filter(|character| is_invisible(*character));
    at_start(text).or(last)
}

/// Returns the line, the column and the character that explain a syntax error on `error_line`. The
/// parser may notice the error only on a later line. Lines start at 1, and columns at 0.
pub(super) fn cause_of_error(text: &str, error_line: usize) -> Option<(usize, usize, char)> {
    let mut found = None;
    for (line, number) in lines(text).zip(1..=error_line) {
        let content = line.trim_start_matches([' ', '\t']).trim_start_matches("- ");
        let character = match number == error_line {
            true => outside_words(content),
            false => at_start(content),
        };
        if let Some(character) = character {
            let column = line.chars().take_while(|other| *other != character).count();
            found = found.or(Some((number, column, character)));
        }
    }
    found
}

/// Returns the first invisible character of `text` that does not follow a word.
fn outside_words(text: &str) -> Option<char> {
    let mut pairs = std::iter::once(' ').chain(text.chars()).zip(text.chars());
    let found =
        pairs.find(|(before, character)| is_invisible(*character) && !before.is_alphanumeric());
    found.map(|(_, character)| character)
}

/// Returns the invisible character that starts `text`, or follows a leading dash or key.
fn at_start(text: &str) -> Option<char> {
    let is_key_char = |character: char| character.is_alphanumeric() || "_.-".contains(character);
    let after_key = text.trim_start_matches(is_key_char).strip_prefix(':');
    let places = [Some(text), text.strip_prefix('-'), after_key].into_iter().flatten();
    places.filter_map(|rest| rest.chars().next()).find(|character| is_invisible(*character))
}

#[cfg(test)]
mod tests {
    use crate::SourceFile;
    use crate::diagnostic::Log;

    fn errors(text: &str) -> String {
        let mut log = Log::default();
        let file = log.add_file(SourceFile::new("app.yml", text));
        crate::yaml::parse(file, text, &mut log);
        log.finish().err().map(|errors| errors.to_string()).unwrap_or_default()
    }

    #[test]
    fn no_break_space_in_place_of_a_space_is_named_with_its_line() {
        for (text, line) in [
            ("web:\n  image:~nginx\n", 2),
            ("web:\n  image:~nginx\n  init: true\n", 2),
            ("web:\n  init: true\n  image:~nginx\n  tty: true\n", 3),
            ("web:~\n  image: nginx\n", 1),
            ("web:\n  image~: nginx\n", 2),
            ("web:\n~~image: nginx\n", 2),
            ("web:\n  image: nginx~\n", 2),
            ("web:\n  image: 'nginx'~\n", 2),
            ("ports:\n  -~80:80\n", 2),
            ("ports: [80,~81]\n", 1),
        ] {
            for line_break in ["\n", "\r\n", "\r"] {
                let error = errors(&text.replace('~', "\u{a0}").replace('\n', line_break));
                assert!(error.starts_with(&format!("app.yml:{line}:")), "{text}: {error}");
                assert!(error.contains("no-break space (U+00A0)"), "{text}: {error}");
            }
        }
    }

    #[test]
    fn no_break_space_in_text_is_kept() {
        let text = "a: Prix~= 5~€ # note:~x\nb: '~'\nc: |\n  ~d:~e\n".replace('~', "\u{a0}");
        assert_eq!(errors(&text), "");
    }
}
