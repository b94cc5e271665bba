//! Reads env files into variables that are stored without the file, as a Git source's are.

use std::cell::Cell;
use std::collections::BTreeMap;

use shoal_proto::api::git_source::{PREVIEW_HOST_VARIABLE, PREVIEW_URL_VARIABLE};
use shoal_proto::v1::VariableTemplate;

use super::{EntryError, entries, parse_counted};
use crate::text::line_after;

/// Surrounds the name of a variable in a value, to find the places where it is substituted.
const MARKER: char = '\0';

type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// An entry whose value cannot be stored.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{file}:{line}: {problem}")]
pub struct StoredVariableError {
    file: String,
    line: usize,
    problem: Problem,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
enum Problem {
    #[error(transparent)]
    Entry(EntryError),
    /// This is usually a password with a `$`, which would be stored truncated.
    #[error(
        "the value refers to an unset variable; to keep a \"$\", put the value in single quotes"
    )]
    Unset,
}

/// Variables to store.
#[derive(Debug, Default)]
pub struct StoredVariables {
    /// The values by name.
    pub values: BTreeMap<String, String>,
    /// How the values that refer to other variables are made, so that they follow later changes.
    pub templates: BTreeMap<String, VariableTemplate>,
}

impl StoredVariables {
    /// Reads the name and text of each of `files`. A variable takes its value from `explicit`, else
    /// from an earlier line, else from `shell`.
    ///
    /// # Errors
    ///
    /// Returns the first entry that is invalid or refers to an unset variable.
    pub fn read(
        explicit: &BTreeMap<String, String>,
        files: &[(&str, String)],
        shell: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Self, StoredVariableError> {
        let mut variables = Self { values: explicit.clone(), templates: BTreeMap::new() };
        let copied = Cell::new(0);
        for (file, text) in files {
            for entry in entries(text) {
                if !explicit.contains_key(entry.name) {
                    let added =
                        variables.add(entry.name, &text[entry.span.clone()], shell, &copied);
                    added.map_err(|problem| error_at(file, &text[..entry.span.start], problem))?;
                }
            }
        }

        // A template is wrong if a default applied, or if a later line has changed what it refers to.
        let Self { values, templates } = &mut variables;
        templates.retain(|name, template| {
            let value = values.get(name).map(String::as_str);
            let Some((pieces, value)) = template.pieces(values).zip(value) else { return false };
            pieces.into_iter().try_fold(value, |rest, piece| rest.strip_prefix(piece)) == Some("")
        });
        Ok(variables)
    }

    /// Reads text that a user has entered as `field`. There is no shell, so a bare name is an error.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::read`], and for a bare name.
    pub fn parse(field: &str, text: &str) -> Result<Self, StoredVariableError> {
        if let Some(bare) = entries(text).into_iter().find(|entry| entry.is_bare) {
            return Err(error_at(
                field,
                &text[..bare.span.start],
                Problem::Entry(EntryError::Name),
            ));
        }

        // Each preview substitutes its own address.
        let keep_reference = |name: &str| {
            let is_address = [PREVIEW_HOST_VARIABLE, PREVIEW_URL_VARIABLE].contains(&name);
            is_address.then(|| format!("${{{name}}}"))
        };
        Self::read(&BTreeMap::new(), &[(field, text.to_owned())], &keep_reference)
    }

    /// Adds the `entry` of an env file, which assigns the variable `name`.
    fn add(
        &mut self,
        name: &str,
        entry: &str,
        shell: Lookup<'_>,
        copied: &Cell<usize>,
    ) -> Result<(), Problem> {
        let lookup = |other: &str| self.values.get(other).cloned().or_else(|| shell(other));
        let Some(value) = evaluate(entry, &lookup, copied)? else { return Ok(()) };

        let mark = |other: &str| {
            if other != name && self.values.contains_key(other) {
                Some(format!("{MARKER}{other}{MARKER}"))
            } else {
                lookup(other)
            }
        };
        let marked = evaluate(entry, &mark, copied).ok().flatten().unwrap_or_default();
        if marked.contains(MARKER) {
            let parts = marked.split(MARKER).map(str::to_owned).collect();
            self.templates.insert(name.to_owned(), VariableTemplate { parts });
        } else {
            self.templates.remove(name);
        }
        self.values.insert(name.to_owned(), value);
        Ok(())
    }
}

/// Returns an error about the line of `file` that follows the text `before`.
fn error_at(file: &str, before: &str, problem: Problem) -> StoredVariableError {
    StoredVariableError { file: file.to_owned(), line: line_after(before), problem }
}

/// Returns the value that one entry of an env file assigns, if any.
fn evaluate(
    entry: &str,
    lookup: Lookup<'_>,
    copied: &Cell<usize>,
) -> Result<Option<String>, Problem> {
    let mut assigned = BTreeMap::new();
    match parse_counted(entry, &mut assigned, lookup, copied) {
        Ok(None) => Ok(assigned.into_values().next()),
        Ok(Some(_)) => Err(Problem::Unset),
        Err(error) => Err(Problem::Entry(error.source)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_use_the_values_that_are_stored() {
        let explicit = BTreeMap::from([("KEY".to_owned(), "real".to_owned())]);
        let shell = |name: &str| ["HOST", "SHELL"].contains(&name).then(|| "shell".to_owned());
        for (file, value, template) in [
            ("KEY=placeholder\nURL=db://$KEY@db", "db://real@db", "db://|KEY|@db"),
            ("HOST=file\nURL=\"${HOST}/${KEY:?}\"", "file/real", "|HOST|/|KEY|"),
            ("URL=$SHELL/$KEY", "shell/real", "shell/|KEY|"),
            ("URL='$KEY'", "$KEY", ""),
            ("A=\nURL=${A:-default}", "default", ""),
            ("A=1\nURL=$A\nA=2", "1", ""),
            ("URL=1\nURL=${URL}2", "12", ""),
        ] {
            let files = [("prod.env", file.to_owned())];
            let variables = StoredVariables::read(&explicit, &files, &shell).unwrap();
            let parts = variables.templates.get("URL").map(|template| template.parts.join("|"));
            assert_eq!(variables.values["KEY"], "real", "{file}");
            assert_eq!(variables.values["URL"], value, "{file}");
            assert_eq!(parts.unwrap_or_default(), template, "{file}");
        }
    }

    #[test]
    fn entered_text_has_the_values_of_an_env_file() {
        for (text, expected) in [
            (r#"A="{\"a\":1}""#, r#"{"a":1}"#),
            (r#"A="a\nb""#, "a\nb"),
            ("A='-----BEGIN-----\r\nkey\r\n-----END-----'", "-----BEGIN-----\nkey\n-----END-----"),
            ("# note\nexport A=b=c#d # note\n", "b=c#d"),
            ("A=${SHOAL_PREVIEW_URL}/api", "${SHOAL_PREVIEW_URL}/api"),
        ] {
            assert_eq!(StoredVariables::parse("form", text).unwrap().values["A"], expected);
        }
    }

    #[test]
    fn errors_name_the_line() {
        let copies = format!("A={}\n{}", "a".repeat(1 << 20), "B=$A\n".repeat(100));
        for (text, expected) in [
            ("A=1\n\nB=pa$word", "form:3: the value refers to an unset variable"),
            ("A=1\nB='open\nC=1", "form:2: \"B\": unterminated quote"),
            ("A=1\npassword", "form:2: expected NAME=VALUE"),
            (copies.as_str(), "form:6: the values expand to more than"),
        ] {
            let error = StoredVariables::parse("form", text).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
