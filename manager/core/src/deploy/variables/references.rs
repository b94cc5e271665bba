//! Finds the variables that a stored project reads. Its source lists only those that had a value.

use std::collections::BTreeSet;

use shoal_proto::v1::ComposeProject;

/// The names that the files of a project mention, outside comments.
#[derive(Debug, Default)]
pub(crate) struct References<'a> {
    /// The names in `$NAME` and `${NAME}`, unless the same env file assigns them.
    pub(crate) interpolated: BTreeSet<&'a str>,
    /// The `interpolated` names that are read without a default, at least once.
    pub(crate) required: BTreeSet<&'a str>,
    /// The list items and keys without a value, which is how a variable is passed through.
    pub(crate) bare: BTreeSet<&'a str>,
}

impl<'a> References<'a> {
    pub(crate) fn of(project: &'a ComposeProject) -> Self {
        let mut found = Self::default();
        for file in &project.files {
            let Ok(text) = std::str::from_utf8(&file.content) else { continue };
            let lines = || split_lines(text).map(without_comment);
            let assigned: BTreeSet<&str> = lines().filter_map(assigned_name).collect();

            let references = lines().flat_map(interpolations);
            for (name, has_default) in references.filter(|(name, _)| !assigned.contains(name)) {
                found.interpolated.insert(name);
                if !has_default {
                    found.required.insert(name);
                }
            }
            found.bare.extend(lines().flat_map(bare_names));
        }
        found
    }
}

/// Returns the value in `${NAME:-value}` or `${NAME-value}`, if the project gives the variable exactly
/// one default and that default is a literal.
pub(super) fn default_value<'a>(project: &'a ComposeProject, name: &str) -> Option<&'a str> {
    let opening = format!("${{{name}");
    let texts = project.files.iter().filter_map(|file| std::str::from_utf8(&file.content).ok());
    let mut defaults = BTreeSet::new();
    for line in texts.flat_map(split_lines).map(without_comment) {
        for rest in line.split(opening.as_str()).skip(1) {
            let default = rest.strip_prefix(":-").or_else(|| rest.strip_prefix('-'));
            defaults.extend(default.and_then(|text| text.split('}').next()));
        }
    }
    defaults.pop_first().filter(|default| defaults.is_empty() && !default.contains('$'))
}

fn split_lines(text: &str) -> impl Iterator<Item = &str> {
    text.split(['\n', '\r'])
}

fn is_name_char(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || letter == '_'
}

fn without_comment(line: &str) -> &str {
    let starts_comment = |before: &&str| {
        let is_quoted = ['"', '\''].iter().any(|quote| before.matches(*quote).count() % 2 == 1);
        before.chars().next_back().is_none_or(char::is_whitespace) && !is_quoted
    };
    // Only the first `#` is examined, so that the time stays linear in the length of the line.
    line.split_once('#').map(|(before, _)| before).filter(starts_comment).unwrap_or(line)
}

/// Returns the name to which a line of an env file assigns a value.
fn assigned_name(line: &str) -> Option<&str> {
    let (name, value) = line.trim_start_matches("export ").split_once('=')?;
    (name.chars().all(is_name_char) && !value.trim().is_empty()).then_some(name)
}

/// Returns the name in each interpolation of `line`, and whether the interpolation provides for an
/// unset variable, as `${NAME:-default}` and `${NAME:+alternate}` do.
fn interpolations(line: &str) -> impl Iterator<Item = (&str, bool)> {
    // `$$` is a literal dollar sign.
    let after_dollars = line.split("$$").flat_map(|part| part.split('$').skip(1));
    after_dollars.map(|rest| {
        let inner = rest.trim_start_matches('{');
        let end = inner.find(|letter| !is_name_char(letter)).unwrap_or(inner.len());
        let (name, operator) = inner.split_at(end);
        (name, rest.starts_with('{') && operator.trim_start_matches(':').starts_with(['-', '+']))
    })
}

fn bare_names(line: &str) -> impl Iterator<Item = &str> {
    line.split([',', '[', ']']).filter_map(|item| {
        let (before, item) = item.rsplit_once('{').unwrap_or(("", item));
        if before.ends_with('$') {
            return None;
        }

        let item = item.split('}').next()?.trim().trim_start_matches("- ");
        let (key, value) = item.split_once(':').unwrap_or((item, ""));
        let name = key.trim().trim_matches(['"', '\'']);
        matches!(value.trim(), "" | "~" | "null").then_some(name)
    })
}
