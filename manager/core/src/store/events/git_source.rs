//! Describes the changes of Git sources. Viewers read events, so they contain no errors or values.

use super::EntryBuilder;
use crate::store::GitSource;

fn entry(action: &str, source: &GitSource) -> EntryBuilder {
    EntryBuilder::new("source", action, source.id, &source.status.stack)
}

/// Describes the creation or removal of a source.
pub(super) fn whole(action: &str, source: &GitSource) -> EntryBuilder {
    entry(action, source)
        .with("url", &source.spec.url)
        .with("grants", source.status.grants.join(","))
}

pub(super) fn changed(old: &GitSource, new: &GitSource) -> Option<EntryBuilder> {
    let flag = |is_changed: bool| if is_changed { "changed" } else { "" };
    let builder = entry("update", new)
        .change("state", old.state().label(), new.state().label())
        .change("url", &old.spec.url, &new.spec.url)
        .change("reference", &old.spec.reference, &new.spec.reference)
        .change("grants", old.status.grants.join(","), new.status.grants.join(","))
        .with("settings", flag(old.spec != new.spec))
        .with("secrets", flag(old.secrets != new.secrets));
    let commit = new.status.sync.as_ref().map_or("", |sync| sync.commit_id());
    Some(builder.if_any()?.with("commit", commit))
}
