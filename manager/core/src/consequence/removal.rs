//! Finds what a removal deletes permanently, and the anonymous volumes that it leaves behind.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::NodeId;

use super::anonymous::holders;
use super::{Kind, Review};
use crate::rules::origin::Origin;
use crate::store::{Key, Service};
use crate::volume::anonymous;

pub(super) fn detect(review: &mut Review<'_>) {
    for (old, new) in review.services() {
        if new.is_none() {
            anonymous_volumes(review, old);
        }
    }

    if review.wants(Kind::LostSource) {
        uploaded_files(review);
        stored_values(review);
    }
}

/// Reports the written anonymous volumes of a removed service, which their nodes keep.
fn anonymous_volumes(review: &mut Review<'_>, service: &Service) {
    let Review { before, request, .. } = *review;
    let name = &service.spec.name;
    // `ctl stack rm --volumes` gives this consent, and then deletes the volumes itself.
    let will_be_deleted =
        request.origin == Origin::Edit && request.consent.covers(Kind::AnonymousVolume);

    if will_be_deleted {
        return;
    }

    let mut by_node: BTreeMap<NodeId, BTreeSet<&str>> = BTreeMap::new();
    for task in holders(before, service) {
        let is_written = |name: &&String| {
            anonymous::record(before, task, name).is_none_or(|record| record.holds_data())
        };
        let names = task.status.anonymous_volumes.iter().filter(is_written).map(String::as_str);
        if let Some(node) = task.node {
            by_node.entry(node).or_default().extend(names);
        }
    }

    for (node, volumes) in by_node {
        let Some(node) = before.node(node).map(|node| node.shell_safe_name()) else { continue };
        let volumes = Vec::from_iter(volumes).join(" ");
        let description = format!(
            "keeps the data in the anonymous volumes of service {name} for its next deploy; to \
             delete it, run \"ctl volume rm --node {node} {volumes}\""
        );
        review.add(Kind::KeptVolume, name, &description);
    }
}

/// Reports the removed stacks whose compose files may exist only in the cluster.
fn uploaded_files(review: &mut Review<'_>) {
    let before = review.before;
    for (old, new) in review.stacks() {
        let latest = before.stack_revisions(old.id).next_back();
        let source = latest.and_then(|revision| revision.source.as_ref());
        let is_removed = new.removing && !old.removing;
        if is_removed && source.is_some_and(|source| source.uploaded) {
            let name = &old.spec.name;
            let description = format!(
                "deletes the compose files and variables of stack {name}, which was last edited \
                 in the dashboard, including any passwords for its volumes (to keep them, run \
                 \"ctl stack export {name} DIR\" first, or stop the stack instead (\"ctl stack \
                 stop {name}\"))"
            );
            review.add(Kind::LostSource, name, &description);
        }
    }
}

/// Reports the names of the variables and secret files of deleted Git sources.
fn stored_values(review: &mut Review<'_>) {
    let Review { before, after, written, .. } = *review;
    let deleted = written.iter().filter_map(|key| match key {
        Key::GitSource(id) if after.git_source_by_id(*id).is_none() => before.git_source_by_id(*id),
        _ => None,
    });

    for source in deleted {
        let names = source.secrets.variables.keys().chain(source.secrets.files.keys());
        let mut names: Vec<&str> = names.map(String::as_str).collect();
        if !source.secrets.override_file.is_empty() {
            names.push(shoal_proto::api::git_source::OVERRIDE_FILE);
        }
        if !names.is_empty() {
            let stack = &source.status.stack;
            let description = format!(
                "deletes variables and secret files of {stack} that are not in Git: {}",
                names.join(", ")
            );
            review.add(Kind::LostSource, stack, &description);
        }
    }
}
