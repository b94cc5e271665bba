//! Docker's recorded results for the cases, which are committed as `answers.json`.

use std::collections::BTreeMap;
use std::fs;

use ring::digest::{SHA256, digest};
use serde_json::{Value, json};

use super::Case;
use super::engine::CaseResult;

/// Exit codes and outputs by case name. An answer is valid only for the commands that produced it.
pub(super) struct Answers(BTreeMap<String, Value>);

impl Answers {
    /// Returns the answers that were committed when the tests were built.
    pub(super) fn committed() -> Self {
        Self(serde_json::from_str(include_str!("answers.json")).unwrap())
    }

    /// Returns Docker's result, or `None` if the case is new or has changed.
    pub(super) fn get(&self, (name, commands): &Case) -> Option<CaseResult> {
        let answer = self.0.get(*name).filter(|answer| answer["commands"] == checksum(commands))?;
        let lines: Vec<String> = serde_json::from_value(answer["stdout"].clone()).unwrap();
        let code = serde_json::from_value(answer["code"].clone()).unwrap();
        Some(CaseResult::recorded(code, lines.join("\n")))
    }

    /// Replaces the answer for a case.
    pub(super) fn set(&mut self, (name, commands): &Case, result: &CaseResult) {
        let code = result.code.unwrap_or_else(|| panic!("{name}: Docker timed out"));
        let lines: Vec<&str> = result.out.split('\n').collect();
        let answer = json!({"commands": checksum(commands), "code": code, "stdout": lines});
        self.0.insert((*name).to_owned(), answer);
    }

    /// Writes the answers for `cases` to the source tree, and drops all others.
    pub(super) fn save(mut self, cases: &[Case]) {
        self.0.retain(|recorded, _| cases.iter().any(|(name, _)| name == recorded));
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/compatibility/docker/answers.json");
        fs::write(path, serde_json::to_string_pretty(&self.0).unwrap() + "\n").unwrap();
    }
}

fn checksum(commands: &str) -> String {
    let sum = digest(&SHA256, commands.trim_end().as_bytes());
    hex::encode(&sum.as_ref()[..8])
}
