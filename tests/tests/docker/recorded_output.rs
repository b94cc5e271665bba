//! Caches Docker's results, which take an hour to produce on an emulated machine.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use super::Case;
use super::engine::CaseResult;

/// Name prefix of cases whose results depend on the cgroup version.
const CGROUP_CASE_PREFIX: &str = "cgroups";

/// Cached exit codes and outputs, keyed by the case's commands.
#[derive(Debug)]
pub(super) struct ResultCache {
    path: Option<PathBuf>,
    results: BTreeMap<String, (i32, String)>,
}

impl ResultCache {
    /// Loads the cache from the file named by `SHOAL_DOCKER_ANSWERS`, if any.
    pub(super) fn open() -> Self {
        let path = std::env::var_os("SHOAL_DOCKER_ANSWERS").map(PathBuf::from);
        let text = path.as_ref().and_then(|path| fs::read_to_string(path).ok());
        let results = text.map(|text| serde_json::from_str(&text).unwrap()).unwrap_or_default();
        Self { path, results }
    }

    /// Returns the cached result, or `None` if the case must be run.
    pub(super) fn get(&self, (name, commands): &Case) -> Option<CaseResult> {
        let known = self.results.get(*commands).filter(|_| !name.starts_with(CGROUP_CASE_PREFIX));
        known.map(|(code, out)| CaseResult::cached(*code, out.clone()))
    }

    /// Caches a result unless the case timed out.
    pub(super) fn add(&mut self, (_, commands): &Case, result: &CaseResult) {
        if let Some(code) = result.code {
            self.results.insert((*commands).to_owned(), (code, result.out.clone()));
        }
    }

    pub(super) fn save(&self) {
        if let Some(path) = &self.path {
            fs::write(path, serde_json::to_string(&self.results).unwrap()).unwrap();
        }
    }
}
