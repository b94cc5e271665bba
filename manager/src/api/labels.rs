//! Limits the labels that an object accumulates over several requests.

use std::collections::{BTreeMap, BTreeSet};

use shoal_rpc::limit::lists::ListLimit;
use tonic::Status;

/// Checks that an update leaves an object with no more labels than a request may have in `field`.
/// An update that does not raise their number is always valid, so that stored excess blocks nothing.
pub(super) fn check_growth(
    field: &str,
    current: &BTreeMap<String, String>,
    added: &BTreeMap<String, String>,
    removed: &[String],
) -> Result<(), Status> {
    let mut names: BTreeSet<&String> = current.keys().chain(added.keys()).collect();
    for name in removed {
        names.remove(name);
    }

    if names.len() > current.len() {
        ListLimit::of(field).check("the resulting set of labels", names.len())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_cannot_grow_beyond_the_limit() {
        let labels = |numbers: std::ops::Range<u32>| {
            BTreeMap::from_iter(numbers.map(|number| (number.to_string(), String::new())))
        };
        for (current, added, removed, is_valid) in [
            (0..999, 999..1000, None, true),
            (0..1000, 1000..1001, None, false),
            (0..1000, 1000..1001, Some("0"), true),
            (0..2000, 0..1, None, true),
        ] {
            let removed = Vec::from_iter(removed.map(str::to_owned));
            let result =
                check_growth("NodeSpec.labels", &labels(current), &labels(added), &removed);
            assert_eq!(result.is_ok(), is_valid, "{result:?}");
        }
    }
}
