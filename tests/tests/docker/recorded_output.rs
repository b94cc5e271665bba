//! Caches Docker's results, which take an hour to produce on an emulated machine.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use super::Case;
use super::engine::Answer;

/// Name prefix of cases whose results depend on the cgroup version.
const OF_THE_KERNEL: &str = "cgroups";

/// Cached exit codes and outputs, keyed by the case's commands.
#[derive(Debug)]
pub(super) struct Kept {
    path: Option<PathBuf>,
    answers: BTreeMap<String, (i32, String)>,
}

impl Kept {
    /// Loads the cache from the file named by `SHOAL_DOCKER_ANSWERS`, if any.
    pub(super) fn open() -> Self {
        let path = std::env::var_os("SHOAL_DOCKER_ANSWERS").map(PathBuf::from);
        let text = path.as_ref().and_then(|path| fs::read_to_string(path).ok());
        let answers = text.map(|text| serde_json::from_str(&text).unwrap()).unwrap_or_default();
        Self { path, answers }
    }

    /// Returns the cached result, or `None` if the case must be run.
    pub(super) fn answer(&self, (name, commands): &Case) -> Option<Answer> {
        let known = self.answers.get(*commands).filter(|_| !name.starts_with(OF_THE_KERNEL));
        known.map(|(code, out)| Answer::known(*code, out.clone()))
    }

    /// Caches a result unless the case timed out.
    pub(super) fn add(&mut self, (_, commands): &Case, answer: &Answer) {
        if let Some(code) = answer.code {
            self.answers.insert((*commands).to_owned(), (code, answer.out.clone()));
        }
    }

    pub(super) fn save(&self) {
        if let Some(path) = &self.path {
            fs::write(path, serde_json::to_string(&self.answers).unwrap()).unwrap();
        }
    }
}
