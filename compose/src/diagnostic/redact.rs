//! Keeps secrets out of diagnostics, which often end up in the logs of CI.

use std::collections::BTreeSet;

use shoal_proto::text::secret::{is_secret, is_secret_name};

use crate::environment::Variables;
use crate::syntax_tree::SourceLocation;

/// Minimum length of a value that is hidden. Shorter values occur in messages by chance.
const MIN_HIDDEN_LEN: usize = 6;
/// Maximum number of values that each message is searched for.
const MAX_HIDDEN_VALUES: usize = 200;
const MASK: &str = "***";

/// The values of a project's secret variables, which interpolation can put into any message.
#[derive(Debug, Clone, Default)]
pub(super) struct Secrets {
    /// The name and the value of each variable.
    variables: Vec<(String, String)>,
    /// The values in compose files that refer to one of the variables.
    references: BTreeSet<SourceLocation>,
}

impl Secrets {
    /// Hides the secrets among `variables` from now on.
    pub(super) fn set(&mut self, variables: &Variables) {
        // A variable such as KEY_FILE has a path, without which an error is not understood.
        let is_hidden = |value: &str| value.len() >= MIN_HIDDEN_LEN && !is_path(value);
        let secrets =
            variables.iter().filter(|(name, value)| is_secret(name, value) && is_hidden(value));
        let secrets = secrets.map(|(name, value)| (name.clone(), value.clone()));
        self.variables = secrets.take(MAX_HIDDEN_VALUES).collect();
    }

    /// Remembers `location` if its value `template` refers to a secret.
    pub(super) fn record_references(&mut self, location: SourceLocation, template: &str) {
        if self.variables.iter().any(|(name, _)| template.contains(name.as_str())) {
            self.references.insert(location);
        }
    }

    /// Masks the secrets in a message about `location`. Unless the value there refers to a secret,
    /// only whole quoted values are masked, so that a password such as `postgres` stays readable as
    /// part of a path or of a service's name.
    pub(super) fn mask(&self, location: SourceLocation, mut message: String) -> String {
        let has_reference = self.references.contains(&location);
        for (_, secret) in &self.variables {
            let quoted = format!("{secret:?}");
            message = message.replace(&quoted, &format!("{MASK:?}"));
            if has_reference {
                let escaped = &quoted[1..quoted.len() - 1];
                message = message.replace(escaped, MASK).replace(secret.as_str(), MASK);
            }
        }
        message
    }
}

fn is_path(value: &str) -> bool {
    value.starts_with('/') || value.starts_with("./")
}

/// Returns whether a line of a compose file has a literal secret.
pub(super) fn has_secret(line: &str) -> bool {
    assigns_secret(line) || has_url_password(line)
}

/// Returns whether `$name` in `line` is likely the rest of a password with an unescaped `$`.
pub(super) fn continues_secret(line: &str, name: &str) -> bool {
    let reference = format!("${name}");
    let is_within_word =
        |at: usize| !line[..at].ends_with([' ', '\t', '"', '\'', '=', ':', '/', '@']);
    has_secret(line) && line.match_indices(&reference).any(|(at, _)| is_within_word(at))
}

fn has_url_password(line: &str) -> bool {
    line.split("://").skip(1).any(|rest| {
        let password = rest.split_once('@').and_then(|(user_info, _)| user_info.split_once(':'));
        password.is_some_and(|(_, password)| !password.starts_with("${"))
    })
}

/// Returns whether `line` gives a literal value to a variable that holds a secret.
fn assigns_secret(line: &str) -> bool {
    line.match_indices(['=', ':']).any(|(at, _)| {
        let is_name_char = |character: char| character.is_ascii_alphanumeric() || character == '_';
        let before = line[..at].trim_end_matches(|character| !is_name_char(character));
        let name = before.rsplit(|character| !is_name_char(character)).next().unwrap_or_default();
        let value = line[at + 1..].trim_start().trim_start_matches(['"', '\'']);

        // The keys of the Compose Specification, such as `secrets`, are in lowercase.
        let is_variable = !name.contains(|character: char| character.is_ascii_lowercase())
            || name.to_ascii_lowercase().ends_with("password");
        let is_reference =
            value.starts_with("${") || before[..before.len() - name.len()].ends_with("${");
        is_variable && is_secret_name(name) && !value.is_empty() && !is_reference
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_literal_values_of_secret_variables_hide_a_line() {
        for (line, expected) in [
            ("  DB_PASSWORD: pa${ss", true),
            ("  - 'API_TOKEN=abc'", true),
            ("  environment: {A: 1, \"SECRET\": b}", true),
            ("  DB_PASSWORD: ${DB_PASSWORD:?set it}", false),
            ("  secrets: [db]", false),
            ("  DEBUG: 1", false),
            ("  db_password: @abc", true),
            ("  DATABASE_URL: postgres://app:hunter2@${HOST}/app", true),
            ("  DATABASE_URL: postgres://app:${PASSWORD}@db/app", false),
            ("  DATABASE_URL: postgres://app@db:5432/app", false),
        ] {
            assert_eq!(has_secret(line), expected, "{line}");
        }
    }

    #[test]
    fn unset_variable_within_a_password_is_not_named() {
        for (line, expected) in [
            ("  DB_PASSWORD: pa$word", true),
            ("  - URL=postgres://app:pa$word@db/app", true),
            ("  DB_PASSWORD: $word", false),
            ("  DB_PASSWORD: pa${word}", false),
            ("  GREETING: a$word", false),
        ] {
            assert_eq!(continues_secret(line, "word"), expected, "{line}");
        }
    }

    #[test]
    fn secret_is_masked_within_a_value_that_refers_to_it() {
        let variables = vec![("PASSWORD".to_owned(), "pa\"ssword".to_owned())];
        let mut secrets = Secrets { variables, ..Secrets::default() };
        let location = SourceLocation { file: 0, line: 1, column: 1 };
        let message = format!("{:?}: unterminated", "redis --pass pa\"ssword");
        assert_eq!(secrets.mask(location, message.clone()), message);

        secrets.record_references(location, "redis --pass ${PASSWORD}");
        assert_eq!(secrets.mask(location, message), "\"redis --pass ***\": unterminated");
    }
}
