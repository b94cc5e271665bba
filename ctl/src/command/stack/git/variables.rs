//! Collects the variables that `--var` and `--var-file` store with a Git source.

use std::collections::BTreeMap;

use anyhow::{Context, anyhow, bail};
use shoal_compose::dotenv;
use shoal_compose::text::line_after;
use shoal_proto::v1::VariableTemplate;

/// Surrounds the name of a variable in a value, to find the places where it is substituted.
const MARKER: char = '\0';

type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Variables to store.
#[derive(Debug, Default)]
pub(super) struct Variables {
    pub(super) values: BTreeMap<String, String>,
    /// How the values that refer to other variables are made, so that they follow later changes.
    pub(super) templates: BTreeMap<String, VariableTemplate>,
}

impl Variables {
    /// Reads the arguments of `--var`, and the name and text of each `--var-file`. A reference in a file
    /// takes its value from `--var`, else from an earlier line, else from `shell`.
    pub(super) fn read(
        arguments: &[String],
        files: &[(&str, String)],
        shell: Lookup<'_>,
    ) -> anyhow::Result<Self> {
        let mut variables = Self::default();
        for text in arguments {
            let (name, value) = assignment("--var", text, shell)?;
            variables.values.insert(name, value);
        }

        let explicit = variables.values.clone();
        for (file, text) in files {
            for entry in dotenv::entries(text) {
                if !explicit.contains_key(entry.name) {
                    let line = || line_after(&text[..entry.span.start]);
                    let added = variables.add(entry.name, &text[entry.span.clone()], shell);
                    added.map_err(|error| anyhow!("{file}:{}: {error}", line()))?;
                }
            }
        }

        // A template is wrong if a default applied, or if a later line has changed what it refers to.
        let Self { values, templates } = &mut variables;
        templates.retain(|name, template| {
            template.pieces(values).map(|pieces| pieces.concat()).as_ref() == values.get(name)
        });
        Ok(variables)
    }

    /// Adds the `entry` of an env file, which assigns the variable `name`.
    fn add(&mut self, name: &str, entry: &str, shell: Lookup<'_>) -> anyhow::Result<()> {
        let lookup = |other: &str| self.values.get(other).cloned().or_else(|| shell(other));
        let Some(value) = evaluate(entry, &lookup)? else { return Ok(()) };

        let mark = |other: &str| {
            if other != name && self.values.contains_key(other) {
                Some(format!("{MARKER}{other}{MARKER}"))
            } else {
                lookup(other)
            }
        };
        let marked = evaluate(entry, &mark).ok().flatten().unwrap_or_default();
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

/// Parses the argument `NAME[=VALUE]` of `option`. An omitted value comes from `shell`.
pub(super) fn assignment(
    option: &str,
    text: &str,
    shell: Lookup<'_>,
) -> anyhow::Result<(String, String)> {
    if let Some((name, value)) = text.split_once('=') {
        return Ok((name.to_owned(), value.to_owned()));
    }
    let unset = || format!("{option} {text} has no value, and is not set in your environment");
    Ok((text.to_owned(), shell(text).with_context(unset)?))
}

/// Returns the value that one entry of an env file assigns, if any.
fn evaluate(entry: &str, lookup: Lookup<'_>) -> anyhow::Result<Option<String>> {
    let mut assigned = BTreeMap::new();
    let unset = dotenv::parse(entry, &mut assigned, lookup).map_err(|error| error.source)?;
    if unset.is_some() {
        // This is usually a password with a `$`, which would be stored truncated.
        bail!(
            "the value refers to an unset variable; to keep a \"$\", put the value in single \
             quotes, or pass it with --var"
        );
    }
    Ok(assigned.into_values().next())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(argument: &str, file: &str) -> anyhow::Result<Variables> {
        let shell = |name: &str| ["HOST", "SHELL"].contains(&name).then(|| "shell".to_owned());
        Variables::read(&[argument.to_owned()], &[("prod.env", file.to_owned())], &shell)
    }

    #[test]
    fn references_use_the_values_that_are_stored() {
        for (file, value, template) in [
            ("KEY=placeholder\nURL=db://$KEY@db", "db://real@db", "db://|KEY|@db"),
            ("HOST=file\nURL=\"${HOST}/${KEY:?}\"", "file/real", "|HOST|/|KEY|"),
            ("URL=$SHELL/$KEY", "shell/real", "shell/|KEY|"),
            ("URL='$KEY'", "$KEY", ""),
            ("A=\nURL=${A:-default}", "default", ""),
            ("A=1\nURL=$A\nA=2", "1", ""),
            ("URL=1\nURL=${URL}2", "12", ""),
        ] {
            let variables = read("KEY=real", file).unwrap();
            let parts = variables.templates.get("URL").map(|template| template.parts.join("|"));
            assert_eq!(variables.values["KEY"], "real", "{file}");
            assert_eq!(variables.values["URL"], value, "{file}");
            assert_eq!(parts.unwrap_or_default(), template, "{file}");
        }
    }

    #[test]
    fn errors_name_the_line() {
        for (file, expected) in [
            ("A=1\n\nB=pa$word", "prod.env:3: the value refers to an unset variable"),
            ("A=1\nB='open\nC=1", "prod.env:2: \"B\": unterminated quote"),
        ] {
            let error = read("KEY=real", file).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
