//! Relates text with `${VARIABLE}` references to its interpolated value, so that an edit of the value
//! can change a variable, or keep the references.
//!
//! The variables need not be known, because a Git source does not reveal them. What a reference
//! stands for is found by matching the literal text around it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::interpolate::{find_closing_brace, name_length};
use crate::variable::collect_from_text;

/// Maximum number of references in a template that can match. It bounds the recursion.
const MAX_REFERENCES: usize = 64;
/// Maximum number of bytes that one search compares. A search backtracks.
const MAX_STEPS: usize = 2 << 20;

/// Protects `text` from interpolation.
#[must_use]
pub fn escape(text: &str) -> String {
    text.replace('$', "$$")
}

/// Returns the names of the variables that any line of a file refers to.
#[must_use]
pub fn referenced_names(text: &str) -> BTreeSet<String> {
    let mut found = BTreeMap::new();
    for line in text.lines() {
        collect_from_text(line, &mut found, 0);
    }
    found.into_keys().collect()
}

/// Text before interpolation.
#[derive(Debug)]
pub struct Template<'a> {
    /// The literal text before the first reference.
    prefix: String,
    references: Vec<Reference<'a>>,
}

#[derive(Debug)]
struct Reference<'a> {
    name: &'a str,
    /// The text after the name inside the braces, such as `:-default`.
    operator: &'a str,
    /// The literal text up to the next reference.
    suffix: String,
}

impl Reference<'_> {
    fn source(&self) -> String {
        format!("${{{}{}}}", self.name, self.operator)
    }

    /// Returns whether the reference expands to its variable's value, unlike `${NAME:+other}`.
    fn shows_value(&self) -> bool {
        !self.operator.trim_start_matches(':').starts_with('+')
    }

    /// Returns whether assigning `value` makes the reference expand to it. An empty value can select
    /// the default, or fail.
    fn accepts(&self, value: &str) -> bool {
        let replaces_empty = self.operator.starts_with(':') && self.operator != ":-";
        self.shows_value() && !(value.is_empty() && replaces_empty)
    }
}

/// Which expansions a search tries first. A match is unambiguous if both find the same.
#[derive(Clone, Copy)]
enum Preference {
    Longest,
    Shortest,
}

/// The position in a value of what each reference stands for.
type Spans = Vec<Range<usize>>;

impl<'a> Template<'a> {
    /// Splits `text` at its references. A `${` that is not closed counts as literal text.
    #[must_use]
    pub fn parse(text: &'a str) -> Self {
        let mut template = Self { prefix: String::new(), references: Vec::new() };
        let mut rest = text;
        while let Some((literal, after)) = rest.split_once('$') {
            template.push_literal(literal);
            let (expression, length) = match after.strip_prefix('{').map(find_closing_brace) {
                Some(Some(end)) => (&after[1..=end], end + 2),
                Some(None) => {
                    rest = &rest[literal.len()..];
                    break;
                }
                None => (&after[..name_length(after)], name_length(after)),
            };

            let (name, operator) = expression.split_at(name_length(expression));
            if name.is_empty() {
                template.push_literal("$");
                template.push_literal(&after[..length]);
                rest = after.strip_prefix('$').unwrap_or(&after[length..]);
            } else {
                template.references.push(Reference { name, operator, suffix: String::new() });
                rest = &after[length..];
            }
        }
        template.push_literal(rest);
        template
    }

    fn push_literal(&mut self, text: &str) {
        match self.references.last_mut() {
            Some(last) => last.suffix.push_str(text),
            None => self.prefix.push_str(text),
        }
    }

    /// Returns whether some values of the variables make the template expand to `value`.
    #[must_use]
    pub fn matches(&self, value: &str) -> bool {
        self.find(value, Preference::Longest).is_some()
    }

    /// Returns what the variable `name` stands for, if the template has expanded to `value`.
    #[must_use]
    pub fn expansion<'v>(&self, name: &str, value: &'v str) -> Option<&'v str> {
        let index = self.references.iter().position(|reference| reference.name == name)?;
        Some(&value[self.find(value, Preference::Longest)?[index].clone()])
    }

    /// Returns the assignments that make the template expand to `wanted` instead of `current`. There
    /// are none if the change is outside the variables, or could belong to more than one of them.
    #[must_use]
    pub fn solve(&self, current: &str, wanted: &str) -> BTreeMap<String, String> {
        let longest = self.assignments(current, wanted, Preference::Longest);
        let shortest = self.assignments(current, wanted, Preference::Shortest);
        if longest == shortest { longest.unwrap_or_default() } else { BTreeMap::new() }
    }

    fn assignments(
        &self,
        current: &str,
        wanted: &str,
        preference: Preference,
    ) -> Option<BTreeMap<String, String>> {
        let before = self.find(current, preference).unwrap_or_default();
        let after = self.find(wanted, preference)?;

        let mut assignments = BTreeMap::new();
        for (index, (reference, span)) in self.references.iter().zip(after).enumerate() {
            let value = &wanted[span];
            if before.get(index).is_some_and(|old| current[old.clone()] == *value) {
                continue;
            }
            if !reference.accepts(value) {
                return None;
            }
            assignments.insert(reference.name.to_owned(), value.to_owned());
        }
        Some(assignments)
    }

    /// Returns a template for `wanted` that keeps the references whose expansion is still in it, so
    /// that editing a URL does not write out its password.
    #[must_use]
    pub fn rewrite(&self, current: &str, wanted: &str) -> String {
        let assigned = self.solve(current, wanted);
        let mut result = String::new();
        let mut copied = 0;
        for (name, source, span) in self.expansions(current) {
            let found = locate(current, span.clone(), wanted, copied);
            if let Some(start) = found.filter(|_| !assigned.contains_key(name)) {
                result.extend([escape(&wanted[copied..start]), source]);
                copied = start + span.len();
            }
        }
        result.push_str(&escape(&wanted[copied..]));
        result
    }

    /// Returns the name, the source and the position in `value` of each reference. If it is unclear
    /// where one ends, all references and the text between them count as one.
    fn expansions(&self, value: &str) -> Vec<(&'a str, String, Range<usize>)> {
        let Some(spans) = self.find(value, Preference::Longest) else { return Vec::new() };
        if self.find(value, Preference::Shortest).as_ref() == Some(&spans) {
            let pairs = self.references.iter().zip(spans);
            return pairs
                .map(|(reference, span)| (reference.name, reference.source(), span))
                .collect();
        }

        let Some((last, others)) = self.references.split_last() else { return Vec::new() };
        let mut source = String::new();
        for reference in others {
            source.extend([reference.source(), escape(&reference.suffix)]);
        }
        source.push_str(&last.source());
        let span = self.prefix.len()..value.len() - last.suffix.len();
        vec![(self.references[0].name, source, span)]
    }

    fn find(&self, value: &str, preference: Preference) -> Option<Spans> {
        if self.references.len() > MAX_REFERENCES || !value.starts_with(self.prefix.as_str()) {
            return None;
        }
        let references = self.references.as_slice();
        let mut search = Search { references, value, preference, spans: Vec::new(), steps: 0 };
        let is_found = search.extend(self.prefix.len());
        is_found.then_some(search.spans)
    }
}

/// A backtracking search for the expansions of `references` in `value`.
struct Search<'a> {
    references: &'a [Reference<'a>],
    value: &'a str,
    preference: Preference,
    spans: Spans,
    steps: usize,
}

impl Search<'_> {
    /// Matches the references that have no span yet with the value from the offset `start`.
    fn extend(&mut self, start: usize) -> bool {
        let (references, value) = (self.references, self.value);
        let Some(reference) = references.get(self.spans.len()) else { return start == value.len() };
        let earlier = references.iter().zip(&self.spans).find(|(other, _)| {
            other.name == reference.name && other.shows_value() && reference.shows_value()
        });
        let known = earlier.map(|(_, span)| &value[span.clone()]);

        if let Some(known) = known {
            return self.has_text(start, known) && self.try_span(start..start + known.len());
        }
        for length in 0..=value.len() - start {
            let end = match self.preference {
                Preference::Longest => value.len() - length,
                Preference::Shortest => start + length,
            };
            if self.steps > MAX_STEPS {
                return false;
            }
            if value.is_char_boundary(end) && self.try_span(start..end) {
                return true;
            }
        }
        false
    }

    /// Gives the next reference `span`, and keeps it if the rest of the template then matches.
    fn try_span(&mut self, span: Range<usize>) -> bool {
        let references = self.references;
        let (suffix, end) = (&references[self.spans.len()].suffix, span.end);
        if !self.has_text(end, suffix) {
            return false;
        }

        self.spans.push(span);
        let is_found = self.extend(end + suffix.len());
        if !is_found {
            self.spans.pop();
        }
        is_found
    }

    fn has_text(&mut self, start: usize, text: &str) -> bool {
        let pairs = self.value.as_bytes()[start..].iter().zip(text.as_bytes());
        let equal = pairs.take_while(|(left, right)| left == right).count();
        self.steps += equal + 1;
        equal == text.len()
    }
}

/// Returns where `wanted` still has the text at `span` of `current`, between the same characters and
/// not before the offset `from`.
fn locate(current: &str, span: Range<usize>, wanted: &str, from: usize) -> Option<usize> {
    let before = current[..span.start].chars().next_back().map_or(0, char::len_utf8);
    let after = current[span.end..].chars().next().map_or(0, char::len_utf8);
    let start = if wanted.starts_with(&current[..span.end + after]) {
        span.start
    } else {
        let mut offsets = from.saturating_sub(before)..=wanted.len();
        let offset = offsets.find(|offset| wanted.is_char_boundary(*offset))?;
        offset + wanted[offset..].find(&current[span.start - before..span.end + after])? + before
    };

    // The tag 10 does not contain the tag 1.
    let is_word = |next: char| next.is_alphanumeric() || matches!(next, '_' | '.' | '-');
    let is_extended = after == 0 && wanted[start + span.len()..].starts_with(is_word);
    (start >= from && !is_extended).then_some(start)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unambiguous_change_is_assigned_to_a_variable() {
        for (template, current, wanted, expected) in [
            ("app:${TAG:-1}", "app:2", "app:3", "TAG=3"),
            ("$HOST/$NAME:$TAG", "a/b/c:1", "a/b/c:2", "TAG=2"),
            ("${A:-${B:-x}}!", "x!", "é!", "A=é"),
            ("$A-$A", "1-1", "2-2", "A=2"),
            ("$A-$A", "1-1", "1-2", ""),
            ("$A$B", "12", "13", ""),
            ("${A:-x}", "1", "", ""),
            ("${A:+on}", "on", "off", ""),
            ("$$A", "$A", "$B", ""),
        ] {
            let solved = Template::parse(template).solve(current, wanted);
            let shown: String =
                solved.iter().map(|(name, value)| format!("{name}={value}")).collect();
            assert_eq!(shown, expected, "{template}");
        }
    }

    #[test]
    fn an_edit_keeps_the_references_that_it_does_not_change() {
        for (template, current, wanted, expected) in [
            ("pg://u:$PW@db", "pg://u:s@db", "my://v:s@db?ssl", "my://v:${PW}@db?ssl"),
            ("$U:$PW@db", "u:s:t@db", "u:s:t@db2", "${U}:${PW}@db2"),
            ("é${A:-${B}}é", "ésé", "üésé$", "üé${A:-${B}}é$$"),
            ("a:$TAG", "a:1", "b:1", "b:${TAG}"),
            ("a:$TAG", "a:1", "b:10", "b:10"),
            ("${} $1 ${A", "${} $1 ${A", "p$w", "p$$w"),
        ] {
            assert_eq!(Template::parse(template).rewrite(current, wanted), expected, "{template}");
        }
    }

    #[test]
    fn a_search_with_exponentially_many_choices_ends() {
        let template: String =
            (0..MAX_REFERENCES).map(|number| format!("${{A{number}}}a")).collect();
        assert!(!Template::parse(&format!("{template}b")).matches(&"a".repeat(1000)));
    }
}
