//! Refuses the limits and grants that a manager of release 0.2 would ignore or drop.

use shoal_proto::Feature;
use shoal_proto::v1::ClusterState;

use crate::rules::version::{self, UpgradeRequired};
use crate::store::{Change, Changes, Object, Store};

/// Checks that all managers enforce the limits and know the grants that `changes` stores.
///
/// # Errors
/// Fails if there is such a limit or grant, and a manager is too old.
pub fn check_changes(store: &Store, changes: &Changes) -> Result<(), UpgradeRequired> {
    let Err(required) = version::require(store, Feature::NarrowAccess) else { return Ok(()) };
    let stores_limit = changes.as_slice().iter().any(|change| match change {
        Change::Put { object: Object::Token(token), .. } => token.access.needs_upgraded_managers(),
        Change::Put { object: Object::GitSource(source), .. } => {
            source.access().needs_upgraded_managers()
        }
        Change::Put { object: Object::Cluster(cluster), .. } => has_limit(&cluster.state),
        _ => false,
    });
    if stores_limit { Err(required) } else { Ok(()) }
}

fn has_limit(state: &ClusterState) -> bool {
    let provider = state.oidc.as_ref().and_then(|stored| stored.provider.as_ref());
    let rules = provider.into_iter().flat_map(|provider| &provider.rules);
    provider.is_some_and(|provider| provider.required)
        || rules
            .filter_map(|rule| rule.access.as_ref())
            .any(|access| access.needs_upgraded_managers())
        || state.ingress.as_ref().is_some_and(|ingress| !ingress.dashboard_allow.is_empty())
}
