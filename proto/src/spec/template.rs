//! Per-task template expansion in Docker's syntax (docker service create, "Create services using
//! templates"; docker config create, "--template-driver").

mod settings;

use std::convert::Infallible;
use std::fmt::Display;

pub(super) use settings::EmptyFields;
pub use settings::expand_settings;

/// A template that cannot be expanded. `E` is the error of [`TemplateContext::call`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TemplateError<E = Infallible> {
    /// A placeholder is not closed.
    #[error("template: the {{{{ in line {line} has no closing }}}}")]
    Unterminated {
        /// The line on which the placeholder opens, starting at 1.
        line: usize,
    },
    /// The field does not exist. Its name is truncated.
    #[error(
        "template: {{{{{0}}}}} is unknown; valid placeholders: {fields}",
        fields = FIELDS.join(", ")
    )]
    UnknownField(String),
    /// The placeholder is neither a field nor a supported call. Its text is truncated.
    #[error(
        "template: {{{{{0}}}}} is unknown; valid placeholders: {fields}, env \"NAME\", secret \
         \"NAME\" and config \"NAME\"",
        fields = FIELDS.join(", ")
    )]
    UnknownPlaceholder(String),
    /// A function call failed.
    #[error("template: {0}")]
    Call(E),
}

/// Provides the values for template placeholders.
pub trait TemplateContext {
    /// The error returned by [`TemplateContext::call`].
    type Error: Display;

    /// Returns the value of a field such as `.Task.Slot`, or `None` if the field is unknown.
    fn field(&self, name: &str) -> Option<String>;
    /// Evaluates a function call such as `env "NAME"`.
    ///
    /// # Errors
    ///
    /// Returns an error if the value is unavailable.
    fn call(&self, function: &str, argument: &str) -> Result<String, Self::Error>;
}

const FIELDS: [&str; 9] = [
    ".Service.ID",
    ".Service.Name",
    ".Node.ID",
    ".Node.Hostname",
    ".Node.Platform.OS",
    ".Node.Platform.Architecture",
    ".Task.ID",
    ".Task.Name",
    ".Task.Slot",
];

/// Whitespace characters in Go templates.
const SPACE: [char; 4] = [' ', '\t', '\r', '\n'];
/// Maximum number of placeholder characters quoted in an error, since the text may be part of a
/// secret.
const MAX_QUOTED_CHARS: usize = 40;

/// Expands the placeholders in `text`. `{{-` and `-}}` trim the adjacent whitespace.
///
/// # Errors
///
/// Returns an error if a placeholder is unknown, unterminated or cannot be evaluated.
pub fn expand<F: TemplateContext>(
    text: &str,
    context: &F,
) -> Result<String, TemplateError<F::Error>> {
    let mut expanded = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(begin) = rest.find("{{") {
        let inner = &rest[begin + 2..];
        let Some(end) = inner.find("}}") else {
            let before = &text[..text.len() - inner.len()];
            let line = before.matches('\n').count() + 1;
            return Err(TemplateError::Unterminated { line });
        };
        let mut before = &rest[..begin];
        let mut inside = &inner[..end];
        rest = &inner[end + 2..];

        if let Some(trimmed) = inside.strip_prefix('-').filter(|inner| inner.starts_with(SPACE)) {
            before = before.trim_end_matches(SPACE);
            inside = trimmed;
        }
        if let Some(trimmed) = inside.strip_suffix('-').filter(|inner| inner.ends_with(SPACE)) {
            inside = trimmed;
            rest = rest.trim_start_matches(SPACE);
        }

        expanded.push_str(before);
        expanded.push_str(&value(inside.trim_matches(SPACE), context)?);
    }
    expanded.push_str(rest);
    Ok(expanded)
}

/// Returns whether `text` contains a service, node or task placeholder. Other uses of `{{` may be
/// the application's own templates.
#[must_use]
pub fn has_placeholders(text: &str) -> bool {
    text.split("{{").skip(1).any(|inner| {
        let inner = inner.trim_start_matches('-').trim_start_matches(SPACE);
        [".Service.", ".Node.", ".Task."].iter().any(|prefix| inner.starts_with(prefix))
    })
}

/// Validates the placeholders in `text` independently of any task.
///
/// # Errors
///
/// Returns an error for the first unknown or unterminated placeholder.
pub fn check(text: &str) -> Result<(), TemplateError> {
    struct Any;

    impl TemplateContext for Any {
        type Error = Infallible;

        fn field(&self, name: &str) -> Option<String> {
            FIELDS.contains(&name).then(String::new)
        }

        fn call(&self, _: &str, _: &str) -> Result<String, Infallible> {
            Ok(String::new())
        }
    }

    expand(text, &Any).map(drop)
}

fn value<F: TemplateContext>(
    placeholder: &str,
    context: &F,
) -> Result<String, TemplateError<F::Error>> {
    let shown: String = placeholder.chars().take(MAX_QUOTED_CHARS).collect();
    if placeholder.starts_with('.') {
        return context.field(placeholder).ok_or(TemplateError::UnknownField(shown));
    }
    let call = placeholder.split_once(SPACE).and_then(|(function, argument)| {
        let argument = argument.trim_start_matches(SPACE);
        // Only a single argument without Go escape sequences is supported.
        let quoted = |quote: char| {
            let inner = argument.strip_prefix(quote)?.strip_suffix(quote)?;
            (!inner.contains([quote, '\\'])).then_some(inner)
        };
        Some((function, quoted('"').or_else(|| quoted('`'))?))
    });
    match call {
        Some((function @ ("env" | "secret" | "config"), argument)) => {
            context.call(function, argument).map_err(TemplateError::Call)
        }
        _ => Err(TemplateError::UnknownPlaceholder(shown)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Example;

    impl TemplateContext for Example {
        type Error = String;

        fn field(&self, name: &str) -> Option<String> {
            (name == ".Task.Slot").then(|| "3".to_owned())
        }

        fn call(&self, function: &str, argument: &str) -> Result<String, String> {
            match argument {
                "none" => Err(format!("no {function} none")),
                argument => Ok(format!("{function}<{argument}>")),
            }
        }
    }

    #[test]
    fn expands_placeholders() {
        for (text, expected) in [
            ("", ""),
            ("no braces { here }", "no braces { here }"),
            ("web-{{.Task.Slot}}.local", "web-3.local"),
            ("{{ .Task.Slot }}{{.Task.Slot}}", "33"),
            ("a  {{- .Task.Slot -}}  b", "a3b"),
            ("a  {{- .Task.Slot }}  b", "a3  b"),
            ("a\n{{-\n.Task.Slot\t-}}\r\n\tb", "a3b"),
            ("{{secret   \"a b\" }}", "secret<a b>"),
            ("{{env \"HOME\"}} {{secret `key`}}", "env<HOME> secret<key>"),
            ("}} and {{config \"c\"}}", "}} and config<c>"),
        ] {
            assert_eq!(expand(text, &Example).unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn reports_invalid_placeholders() {
        for (text, expected) in [
            ("{{.Task.Colour}}", "{{.Task.Colour}} is unknown; valid placeholders: .Service.ID"),
            ("{{range .Tasks}}", "is unknown"),
            ("{{env HOME}}", "is unknown"),
            ("{{}}", "is unknown"),
            ("{{-.Task.Slot}}", "{{-.Task.Slot}} is unknown"),
            ("{{env \"A\" \"B\"}}", "is unknown"),
            ("{{env \"A\\\"B\"}}", "is unknown"),
            ("{{env \"}}", "is unknown"),
            ("{{index .Service.Labels \"x\"}}", "is unknown"),
            ("open {{.Task.Slot", "the {{ in line 1 has no closing }}"),
            ("{{.Task.Slot -}}\n\n{{open", "the {{ in line 3 has no closing }}"),
            ("{{secret \"none\"}}", "no secret none"),
        ] {
            let error = expand(text, &Example).unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn validates_without_task_context() {
        assert_eq!(check("{{.Node.Hostname}} {{env \"HOME\"}} {{secret `none`}} }}"), Ok(()));
        for wrong in ["{{.Task.Colour}}", "{{range .Tasks}}", "{{.Task.Slot"] {
            assert!(check(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn errors_truncate_possible_secrets() {
        let key = "k".repeat(200);
        for text in [format!("{{{{{key}}}}}"), format!("{{{{ {key}")] {
            let error = expand(&text, &Example).unwrap_err().to_string();
            assert!(!error.contains(&key[..=MAX_QUOTED_CHARS]), "{error}");
        }
    }
}
