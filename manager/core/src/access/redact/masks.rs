//! Finds the values that a Git source stores in the output of its syncs.
//!
//! A long value is masked wherever it occurs. A short value would match parts of ordinary text, so it
//! is masked only as a whole word.

use std::cmp::Reverse;

use shoal_proto::text::secret::is_secret_name;
use shoal_proto::v1::GitSecrets;

/// Length from which a value is also masked within a word.
const MIN_EMBEDDED_BYTES: usize = 6;
/// Length from which viewers see no value. Masking `1` or `on` would only show what the value is.
const MIN_HIDDEN_BYTES: usize = 3;

/// A set of values to mask, longest first.
#[derive(Debug, Clone, Default)]
pub struct Masks(Vec<String>);

impl Masks {
    /// Returns the token and the lines of the secret files.
    #[must_use]
    pub fn of_credentials(secrets: &GitSecrets) -> Self {
        Self::new(credentials(secrets))
    }

    /// Returns the values of the variables and those in the secret files. A short value, such as `true`
    /// or a port, counts only if its name marks a secret.
    #[must_use]
    pub fn of_variables(secrets: &GitSecrets) -> Self {
        Self::new(values(variables(secrets), MIN_EMBEDDED_BYTES))
    }

    /// Returns all that viewers must not see, which includes the override file.
    pub(super) fn for_viewers(secrets: &GitSecrets) -> Self {
        let overrides = secrets.override_file.as_str();
        let entries = variables(secrets).chain(entries_of(overrides));
        let values = values(entries, MIN_HIDDEN_BYTES);
        Self::new(values.chain(credentials(secrets)).chain(overrides.lines().filter(is_long)))
    }

    fn new<'a>(values: impl Iterator<Item = &'a str>) -> Self {
        let is_maskable = |value: &&str| is_long(value) || value.contains(char::is_alphanumeric);
        let mut values = Vec::from_iter(values.map(unquoted).filter(is_maskable));
        values.sort_by_key(|value| Reverse(value.len()));
        Self(values.into_iter().map(str::to_owned).collect())
    }

    /// Keeps only the `count` longest values.
    #[must_use]
    pub fn longest(mut self, count: usize) -> Self {
        self.0.truncate(count);
        self
    }

    /// Stops masking the values that are part of the `public` text.
    pub fn unmask(&mut self, public: &str) {
        self.0.retain(|value| !public.contains(value.as_str()));
    }

    /// Replaces the values in `text` with `mask`. Replacements are not searched again, so the text
    /// stays small.
    #[must_use]
    pub fn apply(&self, text: &str, mask: &str) -> String {
        let mut parts = vec![text];
        for value in self.0.iter().filter(|value| text.contains(value.as_str())) {
            parts = parts.into_iter().flat_map(|part| split(part, value)).collect();
        }
        parts.join(mask)
    }
}

/// Splits `text` at the occurrences of `value` that are masked.
fn split<'a>(text: &'a str, value: &str) -> Vec<&'a str> {
    let is_word_char = |character: char| character.is_alphanumeric() || character == '_';
    let mut parts = Vec::new();
    let mut copied = 0;
    for (start, _) in text.match_indices(value) {
        let end = start + value.len();
        let is_in_word =
            text[..start].ends_with(is_word_char) || text[end..].starts_with(is_word_char);
        if value.len() >= MIN_EMBEDDED_BYTES || !is_in_word {
            parts.push(&text[copied..start]);
            copied = end;
        }
    }
    parts.push(&text[copied..]);
    parts
}

fn unquoted(value: &str) -> &str {
    value.trim().trim_matches(['"', '\''])
}

fn is_long(line: &&str) -> bool {
    unquoted(line).len() >= MIN_EMBEDDED_BYTES
}

fn text_files(secrets: &GitSecrets) -> impl Iterator<Item = &str> {
    secrets.files.values().filter_map(|data| std::str::from_utf8(data).ok())
}

/// Returns the token and the lines of the secret files. A short line counts only if it is the whole
/// secret, because it is otherwise the syntax of its file.
fn credentials(secrets: &GitSecrets) -> impl Iterator<Item = &str> {
    text_files(secrets).chain([secrets.token.as_str()]).flat_map(|text| {
        let is_one_line = !text.trim().contains('\n');
        text.lines().filter(move |line| is_one_line || is_long(line))
    })
}

/// Returns the names and values of the variables, and of the entries in the secret files.
fn variables(secrets: &GitSecrets) -> impl Iterator<Item = (&str, &str)> {
    let stored = secrets.variables.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    stored.chain(text_files(secrets).flat_map(entries_of))
}

/// Returns the names and values in an env file or a YAML file.
fn entries_of(file: &str) -> impl Iterator<Item = (&str, &str)> {
    let splits = file.lines().flat_map(|line| ["=", ": ", "- "].map(|mark| line.split_once(mark)));
    splits.flatten()
}

/// Returns the lines of the values in `entries` that have `min_bytes`, or whose name marks a secret.
fn values<'a>(
    entries: impl Iterator<Item = (&'a str, &'a str)>,
    min_bytes: usize,
) -> impl Iterator<Item = &'a str> {
    entries.flat_map(move |(name, value)| {
        let is_secret = is_secret_name(name);
        value.lines().filter(move |line| is_secret || unquoted(line).len() >= min_bytes)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_values_are_masked_as_whole_words() {
        let variables = [("DB_PASSWORD", "pg"), ("PIN", "4711"), ("DEBUG", "1"), ("A", "variable")];
        let files = [("key", "abc\n"), (".env", "TOKEN='t0'\n"), ("c.json", "{\nend\n}\n")];
        let secrets = GitSecrets {
            variables: variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            files: files.map(|(path, text)| (path.to_owned(), text.as_bytes().to_vec())).into(),
            override_file: "web:\n  user: ann\n".to_owned(),
            ..GitSecrets::default()
        };
        let (credentials, values) =
            (Masks::of_credentials(&secrets), Masks::of_variables(&secrets));
        let hidden = Masks::for_viewers(&secrets);

        for (text, in_log, for_viewer) in [
            ("db://app:pg@db", "db://app:#@db", "db://app:#@db"),
            ("pg_dump upgrades", "pg_dump upgrades", "pg_dump upgrades"),
            ("abc t0 variables", "# # #s", "# # #s"),
            ("4711 of ann", "4711 of ann", "# of #"),
            ("web: { end } code 1", "web: { end } code 1", "web: { end } code 1"),
        ] {
            assert_eq!(values.apply(&credentials.apply(text, "#"), "#"), in_log);
            assert_eq!(hidden.apply(text, "#"), for_viewer);
        }
    }
}
