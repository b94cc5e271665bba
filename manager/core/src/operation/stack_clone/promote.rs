//! Makes a clone an ordinary stack, which is backed up and sends alerts.

use std::sync::Arc;

use shoal_proto::v1::{Author, CloneOrigin, VolumeState};

use super::CloneError;
use crate::backup_policy;
use crate::clock_random::Context;
use crate::deploy::{self, DeploySummary};
use crate::rules::lookup;
use crate::stack::{self, Action, Commit};
use crate::store::{Changes, Store};

/// Records the revision that promotes the clone `name`. Its services do not change. Returns notes on
/// what still differs from its compose files.
///
/// # Errors
/// Fails if the stack is missing, is being removed, is not a clone or lacks the original's data.
pub fn promote(
    store: &Store,
    name: &str,
    author: Option<&Author>,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<Vec<String>, CloneError> {
    let old = lookup::stack(store, name)?;
    let name = &old.spec.name;
    deploy::check_not_removing(old)?;
    super::preview::check_not_preview(&old.spec)?;
    let origin = old.spec.clone_origin.as_ref();
    let origin = origin.ok_or_else(|| CloneError::NotClone(name.clone()))?;
    check_filled(store, origin)?;

    // A deploy takes this field from the stack, never from a spec, so a rollback cannot restore it.
    let mut promoted = (**old).clone();
    Arc::make_mut(&mut promoted.spec).clone_origin = None;
    changes.update(context, promoted);

    let source = store.stack_revisions(old.id).next_back().and_then(|last| last.source.as_ref());
    let commit = Commit { stack: name, action: Action::Promote, source, author };
    let summary = DeploySummary { stack: Some(old.id), ..DeploySummary::default() };
    stack::commit(store, commit, &summary, context, changes)?;
    Ok(notes(store, name, origin))
}

/// Checks that the clone's volumes have received their data.
fn check_filled(store: &Store, origin: &CloneOrigin) -> Result<(), CloneError> {
    let records = origin.volumes.iter().flat_map(|name| store.volumes_named(name));
    for record in records.filter(|record| record.state == VolumeState::New) {
        if record.running_operation().is_some() {
            return Err(CloneError::Copying(record.name.clone()));
        }
        if record.operation.is_some() {
            return Err(CloneError::Unfilled(record.name.clone()));
        }
    }
    Ok(())
}

fn notes(store: &Store, name: &str, origin: &CloneOrigin) -> Vec<String> {
    let mut notes = vec![format!(
        "stack {name} keeps a clone's ports, routes, networks, mounts and limits on outbound \
         connections until its next deploy, which also applies any x-shoal-backup"
    )];
    if backup_policy::cluster_policy(store).is_none() {
        notes.push(
            "the cluster has no backup policy; set one (\"ctl backup policy set\")".to_owned(),
        );
    }
    if !origin.volumes.is_empty() {
        notes.push(format!(
            "its data is in {}; compose files that name other volumes or paths do not use it",
            origin.volumes.join(", ")
        ));
    }
    notes.extend(origin.paths.iter().map(|(path, copy)| format!("volume {copy} replaces {path}")));
    notes
}
