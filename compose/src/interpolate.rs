//! Interpolates `$NAME` and `${…}` in values (Compose Specification, "Interpolation").
//!
//! `:-` and `-` supply a default, `:?` and `?` raise an error, and `:+` and `+` supply a
//! replacement. The colon forms treat an empty value as unset. `$$` is a literal dollar sign, as is
//! a `$` not followed by a name or brace.

use crate::diagnostic::{Log, MissingInput};
use crate::syntax_tree::{Node, Value, weight_of};

/// Callback that returns a variable's value, or `None` if it is unset.
pub(crate) type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Maximum nesting depth of `${A:-${B:-…}}`.
pub(crate) const MAX_DEPTH: usize = 20;
/// Maximum number of bytes that variables may add to one value: at least twice the size of any
/// secret or config.
const MAX_EXPANDED_BYTES: usize = 2 << 20;

/// A value whose variables cannot be substituted. The value may be a password, and is not quoted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InterpolationError {
    /// The value has a `${` that is not closed.
    #[error("${{ has no closing }}; use $$ for a literal dollar sign")]
    Unterminated,
    /// The expression does not start with a variable name.
    #[error("invalid variable name after ${{; use $$ for a literal dollar sign")]
    Name,
    /// The expression has an unknown operator.
    #[error("invalid interpolation: expected :-, -, :?, ?, :+ or + after the name in ${{}}")]
    Operator,
    /// The variable in `${NAME?message}` has no value.
    #[error(
        "the variable {name} must be set{}{message}",
        if message.is_empty() { "" } else { ": " }
    )]
    Required {
        /// The variable name.
        name: String,
        /// The message given in the file, which may be empty.
        message: String,
    },
    /// Expressions exceed the nesting limit.
    #[error("variables are nested too deeply")]
    TooDeep,
    /// Substituting the named variable exceeds the size limit for a value.
    #[error(
        "cannot interpolate {0}: the variables in this value expand to more than {MAX_EXPANDED_BYTES} bytes"
    )]
    TooLarge(String),
}

impl InterpolationError {
    /// Returns the variable that would resolve the error, if there is one.
    #[must_use]
    pub fn missing_input(&self) -> Option<MissingInput> {
        let Self::Required { name, message } = self else { return None };
        Some(MissingInput::RequiredVariable { name: name.clone(), hint: message.clone() })
    }
}

/// Interpolates variables in all values. Keys are not interpolated.
pub(crate) fn interpolate(node: &mut Node, lookup: Lookup<'_>, log: &mut Log) {
    match &mut node.value {
        Value::Text(text) if text.contains('$') => {
            // Skip the work if the project already exceeds the size limit.
            let is_over_limit = log.charge(node.location, 0).is_none();
            if is_over_limit {
                return;
            }

            log.record_template(node.location, text);
            let mut unset = Vec::new();
            let mut template = Template::new(lookup, &mut unset);
            let replaced = template.evaluate(text);
            let weight = weight_of(template.expanded_bytes);
            match replaced {
                Ok(replaced) => {
                    let fits = log.charge(node.location, weight).is_some();
                    *text = if fits { replaced } else { String::new() };
                }
                Err(errors) => {
                    for error in errors {
                        log.error(node.location, error.to_string());
                        if let Some(variable) = error.missing_input() {
                            log.record_missing(variable);
                        }
                    }
                    log.charge(node.location, weight);
                }
            }
            for name in unset {
                log.record_unset(node.location, name);
            }
        }
        Value::List(items) => items.iter_mut().for_each(|item| interpolate(item, lookup, log)),
        Value::Map(entries) => {
            entries.values_mut().for_each(|value| interpolate(value, lookup, log));
        }
        _ => {}
    }
}

/// Interpolates variables in `text`. Appends the names of unset variables that have no default to
/// `unset`.
pub(crate) fn substitute(
    text: &str,
    lookup: Lookup<'_>,
    unset: &mut Vec<String>,
) -> Result<String, InterpolationError> {
    Template::new(lookup, unset).evaluate(text).map_err(|mut errors| errors.remove(0))
}

struct Template<'a> {
    lookup: Lookup<'a>,
    unset: &'a mut Vec<String>,
    /// An error for each required variable that has no value.
    required: Vec<InterpolationError>,
    depth: usize,
    /// Total size in bytes of the variable values looked up so far.
    expanded_bytes: usize,
}

impl<'a> Template<'a> {
    fn new(lookup: Lookup<'a>, unset: &'a mut Vec<String>) -> Self {
        Self { lookup, unset, required: Vec::new(), depth: 0, expanded_bytes: 0 }
    }

    /// Returns the interpolated text, or at least one error. Only a missing variable lets the
    /// evaluation continue, so that all of them are reported.
    fn evaluate(&mut self, text: &str) -> Result<String, Vec<InterpolationError>> {
        let replaced = self.replace(text);
        let mut errors = std::mem::take(&mut self.required);
        match replaced {
            Ok(replaced) if errors.is_empty() => return Ok(replaced),
            Ok(_) => {}
            Err(error) => errors.push(error),
        }
        Err(errors)
    }

    fn replace(&mut self, text: &str) -> Result<String, InterpolationError> {
        if self.depth > MAX_DEPTH {
            return Err(InterpolationError::TooDeep);
        }
        let mut out = String::with_capacity(text.len());
        let mut rest = text;
        while let Some(at) = rest.find('$') {
            out.push_str(&rest[..at]);
            rest = &rest[at + 1..];
            if let Some(after) = rest.strip_prefix('$') {
                out.push('$');
                rest = after;
            } else if let Some(inner) = rest.strip_prefix('{') {
                let end = find_closing_brace(inner).ok_or(InterpolationError::Unterminated)?;
                out.push_str(&self.expand(&inner[..end])?);
                rest = &inner[end + 1..];
            } else {
                let (name, after) = rest.split_at(name_length(rest));
                match name {
                    "" => out.push('$'),
                    name => out.push_str(&self.value(name)?),
                }
                rest = after;
            }
        }
        out.push_str(rest);
        Ok(out)
    }

    /// Returns a variable's value. An unset variable is recorded and expands to an empty string.
    fn value(&mut self, name: &str) -> Result<String, InterpolationError> {
        Ok(self.look_up(name)?.unwrap_or_else(|| {
            self.unset.push(name.to_owned());
            String::new()
        }))
    }

    fn look_up(&mut self, name: &str) -> Result<Option<String>, InterpolationError> {
        let value = (self.lookup)(name);
        self.expanded_bytes += value.as_ref().map_or(0, String::len);
        match self.expanded_bytes > MAX_EXPANDED_BYTES {
            true => Err(InterpolationError::TooLarge(name.to_owned())),
            false => Ok(value),
        }
    }

    /// Evaluates the expression between `${` and `}`.
    fn expand(&mut self, text: &str) -> Result<String, InterpolationError> {
        let (name, operator) = text.split_at(name_length(text));
        if name.is_empty() {
            return Err(InterpolationError::Name);
        }
        if operator.is_empty() {
            return self.value(name);
        }

        let (empty_is_set, operator) = match operator.strip_prefix(':') {
            Some(operator) => (false, operator),
            None => (true, operator),
        };
        let value = self.look_up(name)?.filter(|value| empty_is_set || !value.is_empty());

        let mut chars = operator.chars();
        let kind = chars.next();
        let word = chars.as_str();
        // The word is expanded only if it is used.
        let mut expand_word = || {
            self.depth += 1;
            let word = self.replace(word);
            self.depth -= 1;
            word
        };
        match (kind, value) {
            (Some('-' | '?'), Some(value)) => Ok(value),
            (Some('-'), None) | (Some('+'), Some(_)) => expand_word(),
            (Some('+'), None) => Ok(String::new()),
            (Some('?'), None) => {
                let message = expand_word()?;
                self.required.push(InterpolationError::Required { name: name.to_owned(), message });
                Ok(String::new())
            }
            _ => Err(InterpolationError::Operator),
        }
    }
}

/// Returns the length of the variable name at the start of `text`, or 0 if there is none.
pub(crate) fn name_length(text: &str) -> usize {
    let has_valid_start = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_');
    let end = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len());
    if has_valid_start { end } else { 0 }
}

/// Returns the offset of the `}` that closes the brace opened just before `text`, skipping nested
/// braces.
pub(crate) fn find_closing_brace(text: &str) -> Option<usize> {
    let mut depth = 1;
    for (index, byte) in text.bytes().enumerate() {
        match byte {
            b'{' => depth += 1,
            b'}' => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return Some(index);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::substitute;

    fn run(text: &str) -> Result<String, String> {
        let lookup = |name: &str| match name {
            "A" => Some("a".to_owned()),
            "EMPTY" => Some(String::new()),
            _ => None,
        };
        substitute(text, &lookup, &mut Vec::new()).map_err(|error| error.to_string())
    }

    #[test]
    fn interpolation_follows_specification() {
        for (text, expected) in [
            ("plain", "plain"),
            ("$A-${A}", "a-a"),
            ("$$A", "$A"),
            ("${NO:-d}", "d"),
            ("${EMPTY:-d}", "d"),
            ("${EMPTY-d}", ""),
            ("${A:+r}", "r"),
            ("${EMPTY:+r}", ""),
            ("${EMPTY+r}", "r"),
            ("${NO:-${A}x}", "ax"),
            ("${NO-{\"a\":{}}}", "{\"a\":{}}"),
            ("${NO}", ""),
            ("$(date) $1 $", "$(date) $1 $"),
        ] {
            assert_eq!(run(text).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn limits_expansion_per_value() {
        let lookup = |_: &str| Some("a".repeat(super::MAX_EXPANDED_BYTES / 2));
        let run = |text: &str| substitute(text, &lookup, &mut Vec::new());
        assert_eq!(run("$A$B").unwrap().len(), super::MAX_EXPANDED_BYTES);
        for text in ["$A$B$C", "${A:+}${B:+}${C:+}", "${A:+$A$A}"] {
            assert!(run(text).unwrap_err().to_string().contains("more than"), "{text}");
        }
    }

    #[test]
    fn rejects_invalid_interpolation() {
        for text in ["${", "${}", "${1}", "${A!}", "${ A}", "${NO:?why}", "${NO?}"] {
            assert!(run(text).is_err(), "{text}");
        }
    }
}
