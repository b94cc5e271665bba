//! Collects the variables that `--var` and `--var-file` store with a Git source.

use std::collections::BTreeMap;

use anyhow::Context;
use shoal_compose::dotenv::StoredVariables;

type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Reads the arguments of `--var`, and the name and text of each `--var-file`.
pub(super) fn read(
    arguments: &[String],
    files: &[(&str, String)],
    shell: Lookup<'_>,
) -> anyhow::Result<StoredVariables> {
    let assignments = arguments.iter().map(|text| assignment("--var", text, shell));
    let explicit: BTreeMap<String, String> = assignments.collect::<anyhow::Result<_>>()?;
    Ok(StoredVariables::read(&explicit, files, shell)?)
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
