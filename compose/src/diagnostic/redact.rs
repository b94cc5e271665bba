//! Keeps secrets out of diagnostics, which often end up in the logs of CI.

use shoal_proto::text::secret::{is_secret, is_secret_name};

use crate::environment::Variables;

/// Minimum length of a value that is hidden. Shorter values occur in messages by chance.
const MIN_HIDDEN_LEN: usize = 6;
/// Maximum number of values that each message is searched for.
const MAX_HIDDEN_VALUES: usize = 200;
const MASK: &str = "***";

/// The values of a project's secret variables, which interpolation can put into any message.
#[derive(Debug, Clone, Default)]
pub(super) struct Secrets(Vec<String>);

impl Secrets {
    pub(super) fn of(variables: &Variables) -> Self {
        let secrets = variables.iter().filter(|(name, value)| is_secret(name, value));
        // A variable such as KEY_FILE has a path, without which an error is not understood.
        let is_hidden = |value: &&String| value.len() >= MIN_HIDDEN_LEN && !is_path(value);
        let values = secrets.map(|(_, value)| value).filter(is_hidden);
        Self(values.take(MAX_HIDDEN_VALUES).cloned().collect())
    }

    /// Masks the secrets that `message` quotes as a whole value. A password such as `postgres` stays
    /// readable where it is merely part of a path or of a service's name.
    pub(super) fn mask(&self, mut message: String) -> String {
        for secret in &self.0 {
            message = message.replace(&format!("{secret:?}"), &format!("{MASK:?}"));
        }
        message
    }
}

fn is_path(value: &str) -> bool {
    value.starts_with('/') || value.starts_with("./")
}

/// Returns whether a line of a compose file gives a literal value to a variable that holds a secret.
pub(super) fn assigns_secret(line: &str) -> bool {
    line.match_indices(['=', ':']).any(|(at, _)| {
        let is_name_char = |character: char| character.is_ascii_alphanumeric() || character == '_';
        let before = line[..at].trim_end_matches(|character| !is_name_char(character));
        let name = before.rsplit(|character| !is_name_char(character)).next().unwrap_or_default();
        let value = line[at + 1..].trim_start().trim_start_matches(['"', '\'']);

        // The keys of the Compose Specification, such as `secrets`, are in lowercase.
        let is_variable = !name.contains(|character: char| character.is_ascii_lowercase());
        let is_reference =
            value.starts_with("${") || before[..before.len() - name.len()].ends_with("${");
        is_variable && is_secret_name(name) && !value.is_empty() && !is_reference
    })
}

#[cfg(test)]
mod tests {
    use super::assigns_secret;

    #[test]
    fn only_literal_values_of_secret_variables_hide_a_line() {
        for (line, expected) in [
            ("  DB_PASSWORD: pa${ss", true),
            ("  - 'API_TOKEN=abc'", true),
            ("  environment: {A: 1, \"SECRET\": b}", true),
            ("  DB_PASSWORD: ${DB_PASSWORD:?set it}", false),
            ("  secrets: [db]", false),
            ("  DEBUG: 1", false),
        ] {
            assert_eq!(assigns_secret(line), expected, "{line}");
        }
    }
}
