//! Parses a command line passed as a single option value.

/// Arguments split with shell quoting rules.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::command::service) struct ShellWords(pub(in crate::command::service) Vec<String>);

impl ShellWords {
    /// Splits `text` into arguments.
    ///
    /// # Errors
    ///
    /// Returns an error if a quote is not closed.
    pub(in crate::command::service) fn parse(text: &str) -> Result<Self, String> {
        shlex::split(text).map(Self).ok_or_else(|| format!("unterminated quote in {text:?}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_like_a_shell() {
        let words = ShellWords::parse(r#"sh -c "echo 'a b'""#).unwrap();
        assert_eq!(words.0, ["sh", "-c", "echo 'a b'"]);
        assert!(ShellWords::parse("").unwrap().0.is_empty());
        assert!(ShellWords::parse("sh -c 'echo").is_err());
    }
}
