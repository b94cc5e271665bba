//! Docker's answers, kept for where it can't be waited for: on an emulated machine it takes an hour.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use super::Case;
use super::engine::Answer;

/// What cases are called whose answers are another with each version of cgroups.
const OF_THE_KERNEL: &str = "cgroups";

/// Exit codes and outputs, by the commands.
#[derive(Debug)]
pub(super) struct Kept {
    path: Option<PathBuf>,
    answers: BTreeMap<String, (i32, String)>,
}

impl Kept {
    /// Those of the file that `SHOAL_DOCKER_ANSWERS` names, if there is one.
    pub(super) fn open() -> Self {
        let path = std::env::var_os("SHOAL_DOCKER_ANSWERS").map(PathBuf::from);
        let text = path.as_ref().and_then(|path| fs::read_to_string(path).ok());
        let answers = text.map(|text| serde_json::from_str(&text).unwrap()).unwrap_or_default();
        Self { path, answers }
    }

    /// None where it has to be asked.
    pub(super) fn answer(&self, (name, commands): &Case) -> Option<Answer> {
        let known = self.answers.get(*commands).filter(|_| !name.starts_with(OF_THE_KERNEL));
        known.map(|(code, out)| Answer::known(*code, out.clone()))
    }

    /// One that did not come in time is none.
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
