//! Allows tab indentation inside flow collections (`[…]` and `{…}`). Docker Compose accepts it, but
//! our YAML parser requires spaces.

use std::borrow::Cow;

use granit_parser::{Scanner, StrInput, TokenType};

use crate::text::lines;

/// Replaces each indentation tab inside a flow collection with one space, which preserves source
/// locations.
pub(super) fn replace(text: &str) -> Cow<'_, str> {
    if !lines(text).any(|line| indent(line).contains('\t')) {
        return Cow::Borrowed(text);
    }
    let spaced = lines(text).map(|line| {
        let width = indent(line).len();
        " ".repeat(width) + &line[width..]
    });
    let spaced: String = spaced.collect();
    let mut out = String::with_capacity(text.len());
    // `start` is the offset of the outermost open bracket.
    let (mut depth, mut start) = (0_usize, 0);
    // Brackets have the same offsets in both strings, up to the first syntax error.
    for token in Scanner::new(StrInput::new(&spaced)).map_while(Result::ok) {
        match token.token_type() {
            TokenType::FlowSequenceStart | TokenType::FlowMappingStart => {
                if depth == 0 {
                    start = token.span().start.byte_offset().unwrap_or(text.len());
                }
                depth += 1;
            }
            TokenType::FlowSequenceEnd | TokenType::FlowMappingEnd if depth > 0 => {
                depth -= 1;
                let end = token.span().end.byte_offset().unwrap_or(text.len());
                if depth == 0 {
                    out.push_str(&text[out.len()..start]);
                    out.push_str(&spaced[start..end]);
                }
            }
            _ => {}
        }
    }
    let start = if depth == 0 { text.len() } else { start };
    out.push_str(&text[out.len()..start]);
    out.push_str(&spaced[start..]);
    Cow::Owned(out)
}

fn indent(line: &str) -> &str {
    &line[..line.len() - line.trim_start_matches([' ', '\t']).len()]
}

#[cfg(test)]
mod tests {
    use super::replace;

    #[test]
    fn keeps_tabs_outside_flow_collections() {
        for (text, expected) in [
            ("a: [\n\t1,\n\t\t2\n\t]\nb: |\n  \tc\n", "a: [\n 1,\n  2\n ]\nb: |\n  \tc\n"),
            ("{\n\t\"a\": [\n\t1]\n}\n", "{\n \"a\": [\n 1]\n}\n"),
            ("a:\n\tb: 1\n", "a:\n\tb: 1\n"),
            ("a: \"[\n\tb\"\n\tc: 1\n", "a: \"[\n\tb\"\n\tc: 1\n"),
            ("a: [\n\té,\n", "a: [\n é,\n"),
            ("a:\tb\n", "a:\tb\n"),
            ("[\n\t1]]\n\t]", "[\n 1]]\n\t]"),
        ] {
            assert_eq!(replace(text), expected, "{text:?}");
        }
    }
}
