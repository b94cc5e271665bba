//! Copies another stack's data into the volumes of a new preview.
//!
//! The leader does this after the preview's first deploy, because the preview's source may not read that
//! stack. Its tasks wait meanwhile.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::system_time;
use shoal_proto::v1::{StackSpec, VolumeState};

use super::data::{self, Pair};
use super::{CloneError, Original};
use crate::clock_random::Context;
use crate::conflict::{Action, Turn, admission};
use crate::deploy::CloneNames;
use crate::git_source::branches;
use crate::rules::origin::Origin;
use crate::stack::history;
use crate::store::{Changes, Stack, Store, Volume};

const MIN_RETRY_DELAY: Duration = Duration::from_secs(5);

pub(super) fn check_not_preview(spec: &StackSpec) -> Result<(), CloneError> {
    match spec.clone_origin.as_ref().and_then(|origin| origin.preview.as_ref()) {
        Some(_) => Err(CloneError::Preview(spec.name.clone())),
        None => Ok(()),
    }
}

/// Returns when to call [`fill_preview`] for `stack`, or `None` if it is no preview that lacks its data.
///
/// A copy can fail, as when a node restarts. Each attempt pauses the original, so the attempts become
/// rarer as the preview grows older.
#[must_use]
pub fn fill_due_at(store: &Store, stack: &Stack) -> Option<SystemTime> {
    let origin = stack.spec.clone_origin.as_ref().filter(|_| !stack.removing)?;
    let created_at = system_time(&stack.meta.created_at);
    if origin.preview.as_ref()?.awaits_data {
        return Some(created_at);
    }

    let records = origin.volumes.iter().flat_map(|name| store.volumes_named(name));
    let failed = records.filter(|record| {
        record.state == VolumeState::New
            && record.operation.is_some()
            && record.running_operation().is_none()
    });
    let failed_at = failed.map(|record| system_time(&record.meta.updated_at)).max()?;
    let age = failed_at.duration_since(created_at).unwrap_or_default();
    Some(failed_at + MIN_RETRY_DELAY.max(age / 4))
}

/// Returns the changes that start the copy for `preview` and let its tasks go on, or else record why it
/// cannot start. They are empty while the copy waits for its turn, or for the same obstacle.
pub fn fill_preview(store: &Store, preview: &Stack, context: &mut Context<'_>) -> Changes {
    let mut origin = preview.spec.clone_origin.clone().unwrap_or_default();
    let state = origin.preview.get_or_insert_default();
    let mut changes = Changes::default();
    match start_copy(store, preview, context, &mut changes) {
        Ok(_) if !may_start(store, context, &mut changes) => return Changes::default(),
        Ok(volumes) => {
            state.awaits_data = false;
            state.copy_error.clear();
            origin.volumes.retain(|name| !volumes.contains(name));
            origin.volumes.extend(volumes);
        }
        Err(error) => {
            state.copy_error = error.to_string();
            changes = Changes::default();
        }
    }

    if preview.spec.clone_origin.as_ref() != Some(&origin) {
        let mut new = preview.clone();
        Arc::make_mut(&mut new.spec).clone_origin = Some(origin);
        changes.update(context, new);
    }
    changes
}

/// Adds the operations that fill the volumes of `preview` to `changes`. Returns the volumes' names.
fn start_copy(
    store: &Store,
    preview: &Stack,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<Vec<String>, CloneError> {
    let Some(origin) = &preview.spec.clone_origin else { return Ok(Vec::new()) };
    // The name alone is not enough: since the first deploy, it may have passed to other data.
    let chosen = branches::data_stack_of(store, &preview.spec.name)
        .filter(|stack| stack.spec.name == origin.stack);
    let Some(revision) = chosen.and_then(|stack| history::as_running(store, &stack.spec.name))
    else {
        let (data, preview) = (origin.stack.clone(), preview.spec.name.clone());
        return Err(CloneError::PreviewDataGone { data, preview });
    };
    let original = Original { store, revision: &revision, backup: None };
    let names = CloneNames { original: &revision.snapshot.name, clone: &preview.spec.name };

    let mut pairs: Vec<Pair> = data::pairs(store, &original, names, &mut Vec::new(), context)?;
    pairs.retain(|(old, _)| is_exclusive(store, &revision.snapshot, old));
    // A volume keeps the files of the commit, and the data of an earlier attempt.
    pairs.retain(|(_, new)| data::free_name(store, &new.name, changes).is_ok());

    let volumes = pairs.iter().map(|(_, new)| new.name.clone()).collect();
    data::start_operations(store, &original, names, pairs, context, changes)?;
    Ok(volumes)
}

/// Asks the table of conflicts about the original only. The preview's own rollout waits for the copy.
fn may_start(store: &Store, context: &Context<'_>, changes: &mut Changes) -> bool {
    let mut requests = admission::requests(store, changes, Origin::Clone);
    requests.retain(|request| request.action == Action::Clone);
    admission::admit_as(store, &requests, context.now, changes) == Turn::Proceed
}

/// Returns whether only the stack `owner` uses the data of `record`. A host path, an external volume or
/// one that is shared may hold the data of production.
fn is_exclusive(store: &Store, owner: &StackSpec, record: &Volume) -> bool {
    let is_external =
        owner.volumes.iter().any(|declared| declared.external && declared.name == record.source);
    let mut users = record.services().filter_map(|name| store.service_by_name(name));
    let has_other_user = users.any(|service| {
        service.stack.and_then(|id| store.stack(id)).is_none_or(|own| own.spec.name != owner.name)
    });
    !record.is_path() && !is_external && !has_other_user
}
