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

/// Merges the warnings of a file that differ only in the attribute path that precedes them. The
/// first occurrence is kept and lists the others.
pub(super) fn merge(warnings: &[(SourceLocation, String)]) -> Vec<(SourceLocation, String)> {
    let mut groups: Vec<(SourceLocation, &str, Vec<String>)> = Vec::new();
    let mut indexes = BTreeMap::new();
    for (location, message) in warnings {
        let (place, rule) = match message.split_once(": ") {
            Some((path, rule)) if !path.contains(' ') => (path.to_owned(), rule),
            _ => (format!("line {}", location.line), message.as_str()),
        };
        let index = *indexes.entry((location.file, rule)).or_insert(groups.len());
        match groups.get_mut(index) {
            Some((_, _, others)) => others.push(place),
            None => groups.push((*location, message, Vec::new())),
        }
    }
    let merged = groups.into_iter().map(|(location, message, others)| {
        match list(others.iter().map(String::as_str)).as_str() {
            "" => (location, message.to_owned()),
            others => (location, format!("{message} (also at {others})")),
        }
    });
    merged.collect()
}
