//! The imposed constraints of a service that a rollback or a restore creates again.
//!
//! A deployer may have written its spec, but the record that had its constraints is gone.

use std::collections::BTreeSet;

use shoal_proto::api::grant::imposed_constraints;

use crate::store::{Changes, Store};

/// Returns the constraints that the stack `name` has in `former`, which is `store` or a backup. Adds
/// those that its source and the authors of its revisions have at present.
pub(crate) fn of_stack(store: &Store, former: &Store, name: &str) -> BTreeSet<String> {
    let mut constraints = BTreeSet::new();
    if let Some(source) = store.git_source(name) {
        constraints.extend(source.imposed_constraints());
    }

    let Some(stack) = former.stack_by_name(name) else { return constraints };
    for service in former.stack_services(stack.id) {
        constraints.extend(service.imposed_constraints.iter().cloned());
    }

    let authors = former.stack_revisions(stack.id).filter_map(|revision| revision.author.as_ref());
    let authors: BTreeSet<&str> = authors.map(|author| author.user.as_str()).collect();
    for token in store.tokens().filter(|token| authors.contains(token.author_name().as_str())) {
        constraints.extend(imposed_constraints(&token.access.grants));
    }
    constraints
}

/// Gives `constraints` to the services that `changes` creates, whose names are in `created`.
pub(crate) fn apply(constraints: &BTreeSet<String>, created: &[String], changes: &mut Changes) {
    for name in created {
        if let Some(service) = changes.service_mut(name) {
            service.imposed_constraints = constraints.iter().cloned().collect();
        }
    }
}
