//! Changes or removes one variable of an env file, and keeps the file's other bytes.

use std::ops::Range;

use super::edit::quote;
use super::{ParsedValue, entries, parse_name, parse_value, raw_entries};
use crate::template::{Template, escape};
use crate::text::{LINE_BREAKS, lines};

/// The syntax of an env file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// Values have quotes, comments and references.
    Compose,
    /// Values are verbatim (`format: raw`).
    Raw,
}

/// A value that a file with [`Format::Raw`] cannot hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an env file with \"format: raw\" cannot hold a line break")]
pub struct RawLineBreak;

/// Returns `text` with the value `wanted` in the last assignment of `name`, or `None` if there is no
/// assignment. The references whose part of the value `current` is unchanged stay.
///
/// # Errors
///
/// Fails if the format cannot express `wanted`.
pub fn change(
    text: &str,
    format: Format,
    name: &str,
    current: &str,
    wanted: &str,
) -> Result<Option<String>, RawLineBreak> {
    let mut spans = spans_of(text, format, name).into_iter().rev();
    let replacement = match format {
        Format::Compose => spans.find_map(|span| new_value(text, span.start, current, wanted)),
        Format::Raw => spans.find_map(|span| {
            let start = span.start + text[span.clone()].find('=')? + 1;
            Some((start..span.end, wanted.to_owned()))
        }),
    };

    let Some((span, value)) = replacement else { return Ok(None) };
    if format == Format::Raw && wanted.contains(LINE_BREAKS) {
        return Err(RawLineBreak);
    }
    Ok(Some([&text[..span.start], value.as_str(), &text[span.end..]].concat()))
}

/// Returns `text` without the entries of `name` and their comments, or `None` if there is no entry.
#[must_use]
pub fn remove(text: &str, format: Format, name: &str) -> Option<String> {
    let spans = spans_of(text, format, name);
    let mut result = String::new();
    let mut copied = 0;
    for span in &spans {
        result.push_str(text[copied..span.start].trim_end_matches([' ', '\t']));
        // Another entry can follow a quoted value on the same line.
        let rest = text[span.end..].trim_start_matches([' ', '\t']);
        let ends_line = rest.starts_with(['#', '\n', '\r']);
        let skipped = if ends_line { lines(rest).next().map_or(0, str::len) } else { 0 };
        copied = text.len() - rest.len() + skipped;
    }
    (!spans.is_empty()).then(|| result + text.get(copied..).unwrap_or_default())
}

/// Returns the bytes of each entry of `name`, without its line break.
fn spans_of(text: &str, format: Format, name: &str) -> Vec<Range<usize>> {
    if format == Format::Compose {
        let named = entries(text).into_iter().filter(|entry| entry.name == name);
        return named.map(|entry| entry.span).collect();
    }

    let mut spans = Vec::new();
    let mut start = 0;
    for line in lines(text) {
        if raw_entries(line).flatten().any(|entry| entry.name == name) {
            let indentation = line.len() - line.trim_start().len();
            spans.push(start + indentation..start + line.trim_end_matches(LINE_BREAKS).len());
        }
        start += line.len();
    }
    spans
}

/// Returns the bytes of the value of the entry at the offset `entry`, and their replacement.
fn new_value(
    text: &str,
    entry: usize,
    current: &str,
    wanted: &str,
) -> Option<(Range<usize>, String)> {
    let old = parse_name(&text[entry..]).ok()?.1?;
    let (parsed, after) = parse_value(old)?;
    let old_quote = old.chars().next().filter(|first| matches!(first, '"' | '\''));
    let (template, length) = match parsed {
        ParsedValue::Literal(_) => (escape(wanted), old.len() - after.len()),
        ParsedValue::Template(template) => {
            let length = if old_quote.is_some() { old.len() - after.len() } else { template.len() };
            (Template::parse(&template).rewrite(current, wanted), length)
        }
    };

    let simplest = quote(wanted);
    let value = if template != escape(wanted) {
        let escaped = template.replace('\\', "\\\\").replace('"', "\\\"");
        format!("\"{}\"", escaped.replace('\n', "\\n").replace('\r', "\\r"))
    } else if simplest == wanted && (old_quote.is_some() || wanted.is_empty()) {
        // Without quotes, a comment could become a part of the value.
        let mark = old_quote.unwrap_or('\'');
        format!("{mark}{wanted}{mark}")
    } else {
        simplest
    };
    let start = text.len() - old.len();
    Some((start..start + length, value))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::Format::{Compose, Raw};
    use super::*;

    const OTHERS: &str = "# A=0\r\nPW=s\r\nB=\"x\nA=1\n\"\r\n";

    #[test]
    fn a_change_keeps_the_other_bytes_and_is_read_back() {
        for (old, current, wanted, expected) in [
            ("A=2 # pinned\n", "2", "3", "A=3 # pinned\n"),
            ("A=2 # pinned\n", "2", "", "A='' # pinned\n"),
            ("A=\nC=1", "", "p$w", "A='p$w'\nC=1"),
            ("export A = \"2\"#c\r\n", "2", "3", "export A = \"3\"#c\r\n"),
            ("A='2\n3'", "2\n3", "'$\n", "A=\"'\\$\\n\""),
            ("A=1\nA=2", "2", "3", "A=1\nA=3"),
            ("A=u:$PW@db", "u:s@db", "u:s@db/$", "A=\"u:${PW}@db/$$\""),
            (r#"A="\"\t$PW\"""#, "\"\ts\"", "\"\ts\"\\", "A=\"\\\"\t${PW}\\\"\\\\\""),
        ] {
            let changed = change(&format!("{OTHERS}{old}"), Compose, "A", current, wanted);
            let changed = changed.unwrap().unwrap();
            assert_eq!(changed, format!("{OTHERS}{expected}"));

            let mut read = BTreeMap::new();
            crate::dotenv::parse(&changed, &mut read, &|_| None).unwrap();
            assert_eq!(read["A"], wanted, "{old}");
        }
        assert_eq!(change(OTHERS, Compose, "A", "1", "2"), Ok(None));
    }

    #[test]
    fn raw_values_are_verbatim() {
        let changed = change("B='\n A=1 # 2\r\n", Raw, "A", "1 # 2", "'$");
        assert_eq!(changed, Ok(Some("B='\n A='$\r\n".to_owned())));
        assert_eq!(change("A=1", Raw, "A", "1", "1\nB=2"), Err(RawLineBreak));
    }

    #[test]
    fn removal_takes_every_entry_with_its_comment() {
        for (text, format, expected) in [
            ("A='2\n3' # note\r\nB=1\n A\nA=4", Compose, Some("B=1\n")),
            ("A='1' B=2\n", Compose, Some("B=2\n")),
            ("B='\nA=1\n'\n", Compose, None),
            ("B='\nA=1\n'\n", Raw, Some("B='\n'\n")),
        ] {
            assert_eq!(remove(text, format, "A").as_deref(), expected, "{text}");
        }
    }
}
