//! Stores contexts: named clusters with their addresses and credentials.
//!
//! Each context is a file that only its owner can read, so that concurrent commands cannot lose
//! each other's changes.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::{env, fs};

use anyhow::{Context as _, ensure};
use serde::{Deserialize, Serialize};
use shoal_files::atomic;
use shoal_rpc::client::DEFAULT_HOST;

/// Name of the built-in context for the agent on this machine.
pub(crate) const DEFAULT: &str = "default";
const CURRENT_FILE: &str = "current-context";
const CONTEXTS_DIR: &str = "contexts";

/// The settings of one context.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Context {
    pub(crate) description: String,
    /// Comma-separated URLs, in order of preference.
    pub(crate) hosts: String,
    pub(crate) token: Option<String>,
    pub(crate) ca_file: Option<PathBuf>,
}

/// Returns the directory of the user's contexts and other files.
pub(crate) fn config_dir() -> anyhow::Result<PathBuf> {
    let variable = |name| env::var_os(name).filter(|dir| !dir.is_empty()).map(PathBuf::from);
    let base = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")));
    let dir = variable("SHOAL_CONFIG").or_else(|| Some(base?.join("shoal")));
    dir.context("cannot locate the contexts: set HOME or SHOAL_CONFIG")
}

fn path(name: &str) -> anyhow::Result<PathBuf> {
    ensure!(name != DEFAULT, "the context \"{DEFAULT}\" is built in and cannot be changed");
    ensure!(
        name.starts_with(|c: char| c.is_ascii_alphanumeric())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c)),
        "invalid context name {name:?}: use letters and digits, followed by any of those or \"_.-\""
    );
    Ok(config_dir()?.join(CONTEXTS_DIR).join(format!("{name}.json")))
}

fn missing(name: &str) -> String {
    format!("no such context: {name}; list the contexts with \"ctl context ls\"")
}

/// Returns the name that `ctl context use` selected.
pub(crate) fn current() -> anyhow::Result<String> {
    // Service accounts often have no accessible home directory.
    let file = config_dir().ok().map(|dir| dir.join(CURRENT_FILE)).filter(|file| file.exists());
    let name = file.map(|file| atomic::read(&file)).transpose()?.flatten();
    Ok(name.as_deref().unwrap_or(DEFAULT).trim().to_owned())
}

/// Selects an existing context for later commands.
pub(crate) fn set_current(name: &str) -> anyhow::Result<()> {
    // Fail if the context is missing or invalid.
    load(name)?;
    Ok(atomic::write(&config_dir()?.join(CURRENT_FILE), format!("{name}\n"))?)
}

/// Lists the names of all contexts, starting with the built-in context.
pub(crate) fn names() -> anyhow::Result<Vec<String>> {
    let dir = config_dir()?.join(CONTEXTS_DIR);
    let mut names = vec![DEFAULT.to_owned()];
    let entries = match fs::read_dir(&dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(names),
        entries => entries.with_context(|| format!("cannot read {}", dir.display()))?,
    };
    for entry in entries {
        names.extend(entry?.file_name().to_string_lossy().strip_suffix(".json").map(str::to_owned));
    }
    names[1..].sort();
    Ok(names)
}

pub(crate) fn load(name: &str) -> anyhow::Result<Context> {
    if name == DEFAULT {
        let description = "The agent on this machine".to_owned();
        return Ok(Context { description, hosts: DEFAULT_HOST.to_owned(), ..Context::default() });
    }
    let path = path(name)?;
    let text = atomic::read(&path)?.with_context(|| missing(name))?;
    serde_json::from_str(&text).with_context(|| format!("invalid context file {}", path.display()))
}

pub(crate) fn exists(name: &str) -> anyhow::Result<bool> {
    Ok(path(name)?.exists())
}

pub(crate) fn create(name: &str, context: &Context) -> anyhow::Result<()> {
    ensure!(
        !exists(name)?,
        "context {name} already exists; remove it with \"ctl context rm {name}\""
    );
    save(name, context)
}

/// Creates or replaces a context.
pub(crate) fn save(name: &str, context: &Context) -> anyhow::Result<()> {
    Ok(atomic::write(&path(name)?, serde_json::to_string_pretty(context)? + "\n")?)
}

/// Removes a context. The current context is only removed with `force`.
pub(crate) fn remove(name: &str, force: bool) -> anyhow::Result<()> {
    let path = path(name)?;
    ensure!(path.exists(), missing(name));
    if current()? == name {
        ensure!(force, "context {name} is in use; switch to another context, or add --force");
        set_current(DEFAULT)?;
    }
    fs::remove_file(&path).with_context(|| format!("cannot remove {}", path.display()))
}
