//! Describes edits for users. Descriptions name keys but no values, so viewers may read them.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::v1::{StackDrift, StackEdit};

/// Maximum number of keys in a description.
const MAX_DESCRIBED_KEYS: usize = 8;

/// Combines the edits that one user has made to one object in the same way.
pub(super) fn group(edits: &[StackEdit]) -> Vec<StackDrift> {
    let mut groups: BTreeMap<_, Vec<&StackEdit>> = BTreeMap::new();
    for edit in edits {
        groups.entry((&edit.kind, &edit.name, &edit.user, edit.uploaded)).or_default().push(edit);
    }
    let drift = groups.into_iter().map(|((kind, name, user, uploaded), edits)| {
        // An element of a list is named once, however many of its fields have changed.
        let keys = edits.iter().filter_map(|edit| edit.path.split_inclusive(']').next());
        let keys: Vec<String> = BTreeSet::from_iter(keys).into_iter().map(str::to_owned).collect();
        let (listed, rest) = keys.split_at(keys.len().min(MAX_DESCRIBED_KEYS));
        let action = match edits.iter().find(|edit| edit.path.is_empty()) {
            Some(edit) if edit.original.is_some() => "removed".to_owned(),
            Some(_) => "added".to_owned(),
            None if rest.is_empty() => format!("changed {} of", listed.join(", ")),
            None => format!("changed {} and {} more of", listed.join(", "), rest.len()),
        };
        let who = if user.is_empty() { "an unknown user" } else { user.as_str() };
        let how = if uploaded { "in the dashboard's editor" } else { "by hand" };
        StackDrift {
            description: format!("{who} {action} {kind} {name} {how}"),
            kind: kind.clone(),
            name: name.clone(),
            user: user.clone(),
            keys,
            uploaded,
        }
    });
    drift.collect()
}
