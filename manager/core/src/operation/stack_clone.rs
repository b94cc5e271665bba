//! Creates a clone of a stack and starts copying its data, in one change set
//! (docs/internals/stacks.md#clones).
//!
//! This module only renames the stack and fills its volumes. The overrides that keep the clone apart
//! from its original are part of every deploy; see [`crate::deploy::isolate_clone`].

mod data;
mod preview;
mod promote;
mod spec;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use prost::Message;
use shoal_proto::v1::{Author, CloneStackRequest, PayloadKind, RegistryAuth, RunState, StackSpec};

pub use preview::{fill_due_at, fill_preview};
pub use promote::promote;

use crate::clock_random::Context;
use crate::deploy::{
    CloneNames, DeployError, DeploySummary, WriterOptions, check_writers, deploy_stack,
};
use crate::image::registry_auth;
use crate::orchestrator::finished_work;
use crate::orchestrator::run_state::with_state;
use crate::restore::restore_point::RestorePoint;
use crate::rules::lookup::{self, LookupError};
use crate::rules::name::{NAME_RULE, is_name};
use crate::stack::{self, Action, Commit, history};
use crate::store::{Changes, Conflict, Service, StackRevision, Store};
use crate::volume_operation::OperationError;

/// Error returned when a stack cannot be cloned, or a clone cannot be promoted.
#[derive(Debug, thiserror::Error)]
pub enum CloneError {
    /// The clone's name is invalid.
    #[error("stack {0:?}: {NAME_RULE}")]
    Name(String),
    /// The clone's name is taken.
    #[error("stack {0} already exists; choose another name")]
    Exists(String),
    /// The named stack has nothing to copy.
    #[error("stack {0} has no services")]
    Empty(String),
    /// An object of the original (the first name) has the prefix of the clone (the second name).
    #[error("the original uses the name {0}, which would belong to stack {1}; choose another name")]
    Prefix(String, String),
    /// A volume of the clone already has data.
    #[error(
        "volume {0} already exists; choose another name for the clone, or remove the volume with \
         \"ctl volume rm {0}\""
    )]
    VolumeExists(String),
    /// Two volumes of the original would get the same name.
    #[error("two volumes would both be copied to {0}; give one another key in the compose file")]
    SameVolume(String),
    /// The backup of the described volume or path has failed.
    #[error("the backup has no snapshot of {0}; choose a complete backup (\"ctl backup ls\")")]
    NoSnapshot(String),
    /// The stack to promote is an ordinary stack.
    #[error(
        "stack {0} is not a clone, and this command only makes a clone an ordinary stack; to \
         promote its releases, run \"ctl stack source update PRODUCTION --follow {0}\""
    )]
    NotClone(String),
    /// The stack to promote or to clone is the preview of a branch.
    #[error(
        "stack {0} is the preview of a branch, and nothing of it goes to another stack; merge the \
         branch instead"
    )]
    Preview(String),
    /// The stack whose data a preview awaits may no longer give it.
    #[error(
        "stack {data} was removed, has become production or is no longer chosen for previews; an \
         admin can choose it again (--preview-data), or remove the preview (\"ctl stack rm \
         {preview}\")"
    )]
    PreviewDataGone {
        /// The stack with the data.
        data: String,
        /// The preview.
        preview: String,
    },
    /// A volume of the clone is being filled.
    #[error("volume {0} is still receiving its data; promote the clone when that has finished")]
    Copying(String),
    /// The data of a volume of the clone has failed to arrive.
    #[error(
        "volume {0} did not receive its data; remove the clone with its volumes, and clone again"
    )]
    Unfilled(String),
    /// The original does not exist.
    #[error(transparent)]
    Lookup(#[from] LookupError),
    /// The clone cannot be deployed.
    #[error(transparent)]
    Deploy(#[from] DeployError),
    /// The data cannot be copied at present.
    #[error(transparent)]
    Operation(#[from] OperationError),
    /// The clone's objects conflict with existing objects.
    #[error(transparent)]
    Conflict(#[from] Conflict),
}

/// The result of [`create`].
#[derive(Debug)]
pub struct CloneSummary {
    /// The new services. The notes list the differences from the original.
    pub deployed: DeploySummary,
    /// Names of the original's secrets whose values the clone has.
    pub shared_secrets: BTreeSet<String>,
    /// IDs of the operations that fill the clone's volumes.
    pub operations: BTreeSet<String>,
}

/// The stack that is copied.
struct Original<'a> {
    /// The cluster state that has the stack: the present state, or that of the backup.
    store: &'a Store,
    revision: &'a StackRevision,
    backup: Option<&'a RestorePoint>,
}

impl Original<'_> {
    fn services(&self) -> impl Iterator<Item = &Arc<Service>> {
        let specs = self.revision.snapshot.services.iter().flat_map(|service| &service.spec);
        specs.filter_map(|spec| self.store.service_by_name(&spec.name))
    }
}

/// Checks that a clone named `name` can be created, which is cheaper than reading a backup.
///
/// # Errors
/// Fails if the name is invalid or taken.
pub fn check_name(store: &Store, name: &str) -> Result<(), CloneError> {
    if !is_name(name) {
        return Err(CloneError::Name(name.to_owned()));
    }
    store.stack_by_name(name).map_or(Ok(()), |_| Err(CloneError::Exists(name.to_owned())))
}

/// Records the changes that clone a stack from `backup`, or else from its live data.
///
/// # Errors
/// See [`CloneError`].
pub fn create(
    store: &Store,
    request: &CloneStackRequest,
    backup: Option<&RestorePoint>,
    author: Option<&Author>,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<CloneSummary, CloneError> {
    check_name(store, &request.name)?;

    let running;
    let original = match backup {
        Some(point) => Original { store: &point.store, revision: &point.revision, backup },
        None => {
            let name = &lookup::stack(store, &request.stack)?.spec.name;
            running =
                history::as_running(store, name).ok_or_else(|| CloneError::Empty(name.clone()))?;
            Original { store, revision: &running, backup }
        }
    };

    let snapshot = &original.revision.snapshot;
    preview::check_not_preview(snapshot)?;
    let names = CloneNames { original: &snapshot.name, clone: &request.name };
    let prune = false;
    let mut deployed =
        deploy_stack(store, spec::renamed(&original, names)?, prune, context, changes)?;
    for old in original.services() {
        deployed.warnings.extend(finish_service(&original, old, request, names, context, changes));
    }

    let next = history::applied(store, changes)?;
    let stack = lookup::stack(&next, names.clone)?;
    let operations = data::fill(&next, &original, names, &mut deployed.warnings, context, changes)?;
    let filled = history::applied(store, changes)?;
    deployed.warnings.extend(check_clone_writers(&filled, names.clone, context)?);

    let source = spec::source(&original, names);
    let action = Action::Clone { original: names.original };
    let commit = Commit { stack: names.clone, action, source: source.as_ref(), author };
    stack::commit(store, commit, &deployed, context, changes)?;

    let shared_secrets = shared_secrets(&original.revision.snapshot, &stack.spec);
    Ok(CloneSummary { deployed, shared_secrets, operations })
}

/// Checks the writers of the clone `name`, which `store` includes with the records of its copies.
/// The copies' records have the original's choices for replicas. Returns warnings.
fn check_clone_writers(
    store: &Store,
    name: &str,
    context: &mut Context<'_>,
) -> Result<Vec<String>, CloneError> {
    let stack = lookup::stack(store, name)?;
    let mut uncommitted = Changes::default();
    uncommitted.update(context, (**stack).clone());
    for service in store.stack_services(stack.id) {
        uncommitted.update(context, (**service).clone());
    }

    match check_writers(store, WriterOptions::default(), context, &mut uncommitted) {
        // The volume starts empty, and only a later deploy can make the choice.
        Err(undecided @ DeployError::ReplicasUndecided { .. }) => Ok(vec![undecided.to_string()]),
        checked => Ok(checked?),
    }
}

/// Sets what the spec of the copy of `old` does not cover. Returns a warning if no override can
/// confine the service.
fn finish_service(
    original: &Original<'_>,
    old: &Service,
    request: &CloneStackRequest,
    names: CloneNames<'_>,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Option<String> {
    let name = names.own(&old.spec.name);
    let store = original.store;
    let login =
        old.registry_auth.and_then(|id| RegistryAuth::decode(&*store.payload(id)?.data).ok());
    registry_auth::set_for_service(store, &name, login.as_ref(), context, changes);
    let new = changes.service_mut(&name)?;

    // Otherwise, nodes would move the original's tags to the images that the clone runs.
    new.untrusted_tag = true;
    new.image_limits.clone_from(&old.image_limits);
    new.imposed_constraints.clone_from(&old.imposed_constraints);
    new.strict_mounts = old.strict_mounts;
    let found = original.backup.map_or(&old.image_platforms, |point| &point.image_platforms);
    new.image_platforms = crate::rules::placement::image_platforms::merged(store, new, found);

    let has_results = match original.backup {
        Some(point) => point.completion(old, |source| point.has(source)).is_some(),
        None => finished_work::is_in_copy(store, old, |_| true),
    };
    if has_results {
        finished_work::skip(new, context);
    }
    if !request.start {
        *new = with_state(store, new, RunState::Stopped, context);
    }

    let container = new.spec.task().container();
    (container.privileged || !container.devices.is_empty()).then(|| {
        format!(
            "service {name} is privileged or has host devices, so it can still affect the original"
        )
    })
}

fn shared_secrets(original: &StackSpec, clone: &StackSpec) -> BTreeSet<String> {
    let kept =
        original.payloads.iter().filter(|old| clone.payloads.iter().any(|new| new.key == old.key));
    let secrets =
        kept.flat_map(|payload| &payload.spec).filter(|spec| spec.kind() == PayloadKind::Secret);
    secrets.map(|spec| spec.name.clone()).collect()
}
