//! Merges repeated warnings, so that they do not bury the others.

use std::collections::{BTreeMap, BTreeSet};

use crate::syntax_tree::SourceLocation;

/// Maximum number of items that a warning lists.
const MAX_LISTED: usize = 20;

/// Joins the distinct `items` in their original order, and abbreviates a long list.
pub(crate) fn list<'a>(items: impl IntoIterator<Item = &'a str>) -> String {
    let mut seen = BTreeSet::new();
    let items: Vec<&str> = items.into_iter().filter(|item| seen.insert(*item)).collect();
    match items.split_at_checked(MAX_LISTED) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => items.join(", "),
    }
}

/// Describes references to unset variables in one sentence.
pub(crate) fn unset_variables(names: &[&str]) -> String {
    let listed = list(names.iter().copied());
    match names.iter().all(|name| Some(name) == names.first()) {
        true => format!("the variable {listed} is not set; defaulting to an empty string"),
        false => format!("the variables {listed} are not set; defaulting to empty strings"),
    }
}

/// A warning before it is merged.
#[derive(Debug, Clone)]
pub(super) struct Warning {
    pub(super) location: SourceLocation,
    /// The path of the attribute, if the warning is about one.
    pub(super) path: Option<String>,
    pub(super) rule: String,
}

impl Warning {
    pub(super) fn message(&self) -> String {
        super::truncate(match &self.path {
            Some(path) => format!("{path}: {}", self.rule),
            None => self.rule.clone(),
        })
    }
}

/// Merges the warnings of a file that differ only in their attribute. The first occurrence is kept
/// and lists the others.
pub(super) fn merge(warnings: &[Warning]) -> Vec<(SourceLocation, String)> {
    let mut groups: Vec<(SourceLocation, String, Vec<String>)> = Vec::new();
    let mut indexes = BTreeMap::new();
    for warning in warnings {
        let Warning { location, path, rule } = warning;
        let place = path.clone().unwrap_or_else(|| format!("line {}", location.line));
        let index = *indexes.entry((location.file, rule)).or_insert(groups.len());
        match groups.get_mut(index) {
            Some((_, _, others)) => others.push(place),
            None => groups.push((*location, warning.message(), Vec::new())),
        }
    }
    let merged = groups.into_iter().map(|(location, message, others)| {
        match list(others.iter().map(String::as_str)).as_str() {
            "" => (location, message),
            others => (location, format!("{message} (also at {others})")),
        }
    });
    merged.collect()
}
