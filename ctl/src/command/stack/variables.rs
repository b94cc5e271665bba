//! Builds the environment for compose files: the process environment over the env files.
//! `COMPOSE_*` settings come from the same sources.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail};
use shoal_compose::catalog::IGNORE_SHELL_VARIABLE;
use shoal_compose::{Diagnostic, dotenv};

pub(super) type Variables = BTreeMap<String, String>;

/// Callback that reads an env file, or returns an error if it is rejected.
pub(super) type Read<'a> = &'a mut dyn FnMut(&Path) -> io::Result<String>;

const NO_ENV_FILE: &str = "COMPOSE_DISABLE_ENV_FILE";

/// Returns the process environment, adding `PWD` if it is unset. Many compose files use it, but
/// only shells set it.
pub(super) fn process_env(here: &Path) -> Variables {
    let all = std::env::vars_os();
    let texts =
        all.filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let mut own: Variables = texts.collect();
    if let Some(here) = here.to_str() {
        own.entry("PWD".to_owned()).or_insert_with(|| here.to_owned());
    }
    own
}

/// Returns the env files listed in `COMPOSE_ENV_FILES`.
pub(super) fn named_files(own: &Variables) -> Vec<PathBuf> {
    let named = own.get("COMPOSE_ENV_FILES").into_iter().flat_map(|files| files.split(','));
    named.map(str::trim).filter(|file| !file.is_empty()).map(PathBuf::from).collect()
}

/// Adds the variables from `files`, or from the directory's `.env` if there are none, without
/// overriding `known`. Appends warnings to `warnings`.
pub(super) fn with_env_files(
    known: Variables,
    files: &[PathBuf],
    dir: &Path,
    text_of: Read<'_>,
    warnings: &mut Vec<Diagnostic>,
) -> anyhow::Result<Variables> {
    let implicit = [dir.join(".env")];
    let is_implicit = files.is_empty();
    if is_implicit && is_on(NO_ENV_FILE, known.get(NO_ENV_FILE).map(String::as_str))? {
        return Ok(known);
    }

    let files = if is_implicit { implicit.as_slice() } else { files };
    let mut read = Variables::new();
    for path in files {
        // Shells do not expand `~` after `=` or a comma.
        let home = path.strip_prefix("~").ok().zip(known.get("HOME"));
        let path = home.map_or_else(|| path.clone(), |(rest, home)| Path::new(home).join(rest));
        let shown = path.to_string_lossy();
        let text = match text_of(&path) {
            Ok(text) => text,
            // Skip a `.env` directory, which is often a Python virtual environment.
            Err(error)
                if is_implicit
                    && matches!(error.kind(), ErrorKind::NotFound | ErrorKind::IsADirectory) =>
            {
                continue;
            }
            Err(error) => return Err(error).with_context(|| format!("cannot read {shown}")),
        };

        let outside = |name: &str| known.get(name).cloned();
        let unset =
            dotenv::parse(&text, &mut read, &outside).map_err(|rule| anyhow!("{shown}: {rule}"))?;
        warnings.extend(unset.iter().map(|variable| variable.diagnostic(&shown)));
    }

    let is_isolated = ignores_shell(&read, &known)?;
    read.extend(known.into_iter().filter(|(name, _)| !is_isolated || name.starts_with("COMPOSE_")));
    Ok(read)
}

/// Returns whether the env files keep the shell's variables out of the project. A template sets this,
/// so that its author cannot pass the user's credentials to a container. The shell can turn it off.
fn ignores_shell(files: &Variables, shell: &Variables) -> anyhow::Result<bool> {
    let is_set = |value: &String| is_on(IGNORE_SHELL_VARIABLE, Some(value.as_str()));
    let is_requested = files.get(IGNORE_SHELL_VARIABLE).map_or(Ok(false), is_set)?;
    Ok(is_requested && shell.get(IGNORE_SHELL_VARIABLE).map_or(Ok(true), is_set)?)
}

/// Parses a boolean `COMPOSE_*` variable. Unset or empty means false.
pub(super) fn is_on(name: &str, value: Option<&str>) -> anyhow::Result<bool> {
    let value = value.unwrap_or_default().trim();
    match value.to_ascii_lowercase().as_str() {
        "1" | "t" | "true" | "y" => Ok(true),
        "" | "0" | "f" | "false" | "n" => Ok(false),
        _ => bail!("invalid {name} value {value:?}: expected true or false"),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::PathBuf;

    use super::super::files::read_text_file;
    use super::{Variables, is_on, with_env_files};

    #[test]
    fn default_env_file_may_be_missing_but_not_unreadable() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(".env");
        let own = Variables::from([("OWN".to_owned(), "own".to_owned())]);
        let read = |files: &[PathBuf]| {
            with_env_files(
                own.clone(),
                files,
                dir.path(),
                &mut |path| fs::File::open(path).and_then(read_text_file),
                &mut Vec::new(),
            )
        };
        let implicit = || read(&[]);
        let named = || read(std::slice::from_ref(&file));
        assert_eq!(implicit().unwrap(), own);
        assert!(named().is_err());
        fs::write(&file, "OWN=other\nA=$OWN/1\n").unwrap();
        let variables = implicit().unwrap();
        assert_eq!((variables["OWN"].as_str(), variables["A"].as_str()), ("own", "own/1"));
        assert_eq!(named().unwrap(), variables);
        fs::write(&file, b"A=1\nA=\xff\n").unwrap();
        let error = format!("{:#}", implicit().unwrap_err());
        assert!(error.contains(&file.display().to_string()) && error.contains("line 2"), "{error}");
        fs::remove_file(&file).unwrap();
        fs::create_dir(&file).unwrap();
        assert_eq!(implicit().unwrap(), own);
    }

    #[test]
    fn parses_boolean_variables_strictly() {
        for (value, expected) in
            [("1", true), (" True ", true), ("y", true), ("", false), ("0", false)]
        {
            assert_eq!(is_on("SWITCH", Some(value)).unwrap(), expected, "{value:?}");
        }
        let error = is_on("SWITCH", Some("yes")).unwrap_err().to_string();
        assert_eq!(error, "invalid SWITCH value \"yes\": expected true or false");
    }
}
