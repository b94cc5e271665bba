//! Relates the spec versions of a service's tasks to the revisions that users see.

use std::collections::BTreeMap;

use shoal_proto::v1::RevisionNumbers;

use crate::store::{Revision, Service, Store};

/// Returns the latest retained revision of each spec version of `service`.
pub(crate) fn by_spec_version(store: &Store, service: &Service) -> BTreeMap<u64, RevisionNumbers> {
    let mut numbers = BTreeMap::new();
    for revision in store.revisions(service.id) {
        let stack = stack_revision(store, service, revision).unwrap_or_default();
        numbers
            .insert(revision.spec_version, RevisionNumbers { service: revision.id.number, stack });
    }
    numbers
}

/// Returns the number of the stack's revision that was committed together with `revision`.
pub(crate) fn stack_revision(store: &Store, service: &Service, revision: &Revision) -> Option<u64> {
    if revision.stack_revision.is_some() {
        return revision.stack_revision;
    }

    // Formats before 12 lack the number. A deploy may first save earlier changes as a revision of
    // their own, so the last one counts.
    let found = store
        .stack_revisions(service.stack?)
        .rfind(|deploy| deploy.meta.created_version == revision.meta.created_version);
    Some(found?.id.number)
}
