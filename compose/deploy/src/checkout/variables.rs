//! Makes the stored variables of a Git source act as the project's `.env`.
//!
//! The loader reads that file with the bare names of the variables appended, which take their values
//! from the environment. The text that a revision stores therefore has no values, and every format
//! of env file reads them exactly. Only a `.env` that is mounted, or is the file of a secret or
//! config, gets the values themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use shoal_compose::{Stack, dotenv};

use super::source::{read_text, suggest_secret_file};
use super::tree::{ROOT, Tree};
use crate::absolute;
use crate::stored_source::ENV_FILE;

/// The stored variables, and the files that they complete.
pub(super) struct StoredVariables {
    pub(super) values: BTreeMap<String, String>,
    /// The real paths of the files that count as the project's `.env`.
    paths: BTreeSet<PathBuf>,
}

impl StoredVariables {
    /// Selects the `.env` of each of the project's `dirs`, the `env_files` that take its place, and any
    /// `.env` above them that is not committed. Other env files belong to single services.
    pub(super) fn new(
        tree: &Tree,
        values: BTreeMap<String, String>,
        dirs: [&str; 2],
        env_files: &[String],
    ) -> Self {
        let mut files = env_files.to_vec();
        for dir in dirs {
            files.push(absolute(dir, ENV_FILE));
            for parent in Path::new(dir).ancestors().take_while(|parent| parent.starts_with(ROOT)) {
                let path = absolute(&parent.to_string_lossy(), ENV_FILE);
                if tree.find(&path).is_err_and(|error| error.kind() == ErrorKind::NotFound) {
                    files.push(path);
                }
            }
        }

        let paths = files.iter().filter_map(|path| tree.resolve(Path::new(path)).ok()).collect();
        Self { values, paths }
    }

    fn completes(&self, tree: &Tree, path: &str) -> bool {
        tree.resolve(Path::new(path)).is_ok_and(|real| self.paths.contains(&real))
    }

    /// Reads a text file that a compose file refers to.
    pub(super) fn read_text(&self, tree: &Tree, path: &str) -> io::Result<String> {
        if !self.completes(tree, path) {
            return read_text(tree, path).map_err(suggest_secret_file);
        }
        if self.values.is_empty() {
            return read_text(tree, path).map_err(suggest_variables);
        }

        let mut text = read_or_empty(tree, path)?;
        if !text.is_empty() && !text.ends_with('\n') {
            text.push('\n');
        }
        text.extend(self.values.keys().flat_map(|name| [name.as_str(), "\n"]));
        Ok(text)
    }

    /// Writes the variables into each `.env` that `stack` gives to its tasks or builds as a file, and
    /// returns their paths. Like any secret file, it is then left out of build contexts.
    pub(super) fn write_files(&self, tree: &mut Tree, stack: &Stack) -> io::Result<Vec<String>> {
        let mut written = Vec::new();
        if self.values.is_empty() {
            return Ok(written);
        }

        for path in named_files(stack) {
            if self.completes(tree, path) {
                let text = dotenv::assign(&read_or_empty(tree, path)?, &self.values);
                let real = tree.resolve(Path::new(path))?;
                tree.add_secret(&real, text.into_bytes())?;
                written.push(path.to_owned());
            }
        }
        Ok(written)
    }
}

/// Returns the paths of the mounts, secrets, configs and build secrets of `stack`.
pub(super) fn named_files(stack: &Stack) -> BTreeSet<&str> {
    let mounts = stack.paths.iter().map(|mount| mount.path.as_str());
    let payloads = stack.files.iter().map(|file| file.path.as_str());
    let build_secrets = stack.builds.iter().flat_map(|build| &build.secret_files);
    mounts.chain(payloads).chain(build_secrets.map(|(_, path)| path.as_str())).collect()
}

fn read_or_empty(tree: &Tree, path: &str) -> io::Result<String> {
    match read_text(tree, path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        text => text,
    }
}

/// Adds advice to the error for a missing `.env`.
fn suggest_variables(error: io::Error) -> io::Error {
    if error.kind() != ErrorKind::NotFound {
        return error;
    }
    let advice = "store its variables with the source (--var NAME=VALUE or --var-file FILE), or \
                  the whole file (--secret-file PATH=FILE)";
    io::Error::new(ErrorKind::NotFound, format!("{error}; {advice}"))
}
