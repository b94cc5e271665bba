//! Finds what a removal deletes permanently, and the anonymous volumes that it leaves behind.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use super::{Kind, Origin, Review};
use crate::store::{Key, Service};

pub(super) fn detect(review: &mut Review<'_>) {
    for (old, new) in review.services() {
        // The volumes of a job belong to one run.
        if new.is_none() && !old.is_job() {
            anonymous_volumes(review, old);
        }
    }

    if review.wants(Kind::LostSource) {
        uploaded_files(review);
        stored_values(review);
    }
}

/// Reports the anonymous volumes of a removed service, which their nodes keep.
fn anonymous_volumes(review: &mut Review<'_>, service: &Service) {
    let Review { before, request, .. } = *review;
    let name = &service.spec.name;
    // `ctl stack rm --volumes` gives this consent, and then deletes the volumes itself.
    let will_be_deleted =
        request.origin == Origin::Edit && request.consent.covers(Kind::AnonymousVolume);

    let holders = before
        .service_tasks(service.id)
        .filter(|task| task.has_anonymous_volumes() && !task.storage_superseded);
    let nodes: BTreeSet<_> = holders.filter_map(|task| task.node).collect();
    for node in nodes.into_iter().filter_map(|id| before.node(id)) {
        let volumes = format!("the anonymous volumes of service {name} on node {}", node.spec.name);
        if !will_be_deleted {
            let description = format!(
                "keeps {volumes} unless they are empty; delete them there with \"ctl volume prune\""
            );
            review.add(Kind::KeptVolume, name, &description);
        }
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
                "deletes the compose files and variables of stack {name}, which was last edited in \
                 the dashboard, including any passwords for its volumes (to keep them, run \"ctl \
                 stack export {name} DIR\" first, or \"ctl stack stop {name}\" instead)"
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
