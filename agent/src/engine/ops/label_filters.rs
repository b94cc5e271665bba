//! Label filters of prune requests.

use std::collections::BTreeMap;

/// Returns whether `labels` match every `required` filter and no `excluded` filter.
///
/// A filter is `NAME` or `NAME=VALUE`.
pub(super) fn matches(
    labels: &BTreeMap<String, String>,
    required: &[String],
    excluded: &[String],
) -> bool {
    let has = |filter: &String| match filter.split_once('=') {
        Some((name, value)) => labels.get(name).is_some_and(|actual| actual == value),
        None => labels.contains_key(filter),
    };
    required.iter().all(has) && !excluded.iter().any(has)
}
