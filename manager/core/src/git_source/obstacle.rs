//! Asks the table of conflicts whether a sync may deploy.

use std::time::SystemTime;

use super::SourceError;
use crate::conflict::{self, Action, Request, Scope, Standing, Turn};
use crate::store::Store;

/// Asks whether a sync may start. Before its build, it is unknown which services it changes.
pub(super) fn turn(store: &Store, name: &str, now: SystemTime) -> Turn {
    conflict::turn(store, &[Request { action: Action::Sync, scope: Scope::of_stack(name) }], now)
}

/// Describes the state of the named stack in which no sync deploys, however long it lasts.
pub(super) fn hold(store: &Store, name: &str) -> Option<String> {
    conflict::hold(store, Action::Sync, &Scope::of_stack(name)).map(|obstacle| obstacle.reason)
}

/// Checks that the state of the cluster allows any sync.
///
/// # Errors
/// Fails if the cluster is paused.
pub fn check_syncs_allowed(store: &Store) -> Result<(), SourceError> {
    Ok(conflict::check_standing(store, Action::Sync, &Scope::default(), None)?)
}

/// Checks that a user may request `action` for the named stack, apart from the state `exempt`.
pub(super) fn check_request(
    store: &Store,
    action: Action,
    name: &str,
    exempt: Option<Standing>,
) -> Result<(), SourceError> {
    let checked = conflict::check_standing(store, action, &Scope::of_stack(name), exempt);
    checked.map_err(|obstacle| match obstacle.state {
        Standing::GitSource => SourceError::Managed(name.to_owned()),
        Standing::SuspendedSource => {
            SourceError::Suspended { stack: name.to_owned(), reason: obstacle.reason }
        }
        _ => obstacle.into(),
    })
}
