//! Keeps the replica count of a service whose compose file does not set one.

use shoal_proto::v1::{ServiceSpec, StackService};

use crate::rules::revision::{replicas, set_replicas};
use crate::store::{Service, Store};

/// Gives `spec` the current count of `old` if neither this deploy nor the previous deploy of the
/// service sets `replicas`. A count of zero is not kept. Returns a note for the user.
pub(super) fn keep(
    store: &Store,
    declared: &StackService,
    old: &Service,
    spec: &mut ServiceSpec,
) -> Option<String> {
    // The snapshot that a rollback deploys can have any count.
    let requested = replicas(spec).filter(|_| declared.replicas_omitted())?.max(1);
    set_replicas(spec, requested);
    let current = replicas(&old.spec).filter(|count| *count > 0 && !old.removing)?;
    let previous = store.declaration(old)?;
    // API clients and old revisions may not say whether a count of one came from the file.
    let had_default = || previous.spec.as_ref().and_then(replicas) == Some(1);
    if current == requested || !previous.replicas_omitted.unwrap_or_else(had_default) {
        return None;
    }
    set_replicas(spec, current);
    Some(format!(
        "Keeping {} scaled to {current}, because the compose file does not set replicas",
        spec.name
    ))
}
