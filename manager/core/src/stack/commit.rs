//! Completes a change set that gives a stack a new revision.
//!
//! Callers write the stack and its services. [`commit`] then records the history, the drift and the
//! rollout, and [`crate::consequence::review`] judges the result. Each step matches every
//! [`Action`], so a new action does not compile until all steps are decided.

use shoal_proto::v1::{Access, Author, ImageChange, RolloutOptions, StackRollout, StackSource};

use super::history::{self, Cause, drift, markers};
use super::rollout;
use crate::clock_random::Context;
use crate::deploy::DeploySummary;
use crate::rules::revision::rollback_origin;
use crate::store::{Changes, Conflict, RevisionKind, StackRevision, Store};

/// A new revision of a stack.
#[derive(Debug, Clone, Copy)]
pub struct Commit<'a> {
    /// The stack's name.
    pub stack: &'a str,
    /// The operation that creates the revision.
    pub action: Action<'a>,
    /// The compose source to store with the revision.
    pub source: Option<&'a StackSource>,
    /// The requesting user.
    pub author: Option<&'a Author>,
}

/// An operation that creates a revision of a stack.
#[derive(Debug, Clone, Copy)]
pub enum Action<'a> {
    /// A deploy by a user or by a Git source.
    Deploy {
        /// How the leader judges the deploy.
        options: Option<RolloutOptions>,
        /// The permissions with which an automatic rollback runs, or `None` for an admin.
        access: Option<&'a Access>,
    },
    /// A rollback that a client has requested.
    Rollback {
        /// The restored revision.
        target: &'a StackRevision,
        /// How the leader judges the rollback.
        options: RolloutOptions,
        /// Whether the client undoes its failed deploy.
        after_failure: bool,
    },
    /// The leader's rollback of a failed deploy.
    AutomaticRollback {
        /// The restored revision.
        target: &'a StackRevision,
        /// The rollout of the deploy.
        failed: &'a StackRollout,
    },
    /// The return to the revision in a backup.
    Restore {
        /// The backup's ID.
        backup: &'a str,
        /// The exact time of the data, if the log of a database is replayed.
        time: Option<shoal_proto::Timestamp>,
    },
    /// The creation of a clone.
    Clone {
        /// The name of the copied stack.
        original: &'a str,
    },
    /// The conversion of a clone to an ordinary stack.
    Promote,
    /// An update of the services that follow an image tag.
    ImageUpdate {
        /// The new images.
        images: &'a [ImageChange],
        /// How the leader judges the update.
        options: RolloutOptions,
    },
    /// The leader's rollback of a failed image update.
    ImageRollback {
        /// The rollout of the update.
        failed: &'a StackRollout,
    },
}

impl Action<'_> {
    /// Returns the cause that the stack's history shows.
    fn describe(self) -> String {
        match self {
            Self::Deploy { .. } => "deployed".to_owned(),
            Self::Rollback { target, .. } | Self::AutomaticRollback { target, .. } => {
                rollback_origin(target.id.number)
            }
            Self::Restore { time: Some(time), .. } => format!("restored to {time}"),
            Self::Restore { backup, time: None } => format!("restored from backup {backup:.12}"),
            Self::Clone { original } => format!("cloned from {original}"),
            Self::Promote => "promoted".to_owned(),
            Self::ImageUpdate { .. } => "image update".to_owned(),
            Self::ImageRollback { failed } => rollback_origin(failed.previous_revision),
        }
    }

    fn kind(self) -> RevisionKind {
        match self {
            Self::Rollback { target, .. } | Self::AutomaticRollback { target, .. } => {
                RevisionKind::Rollback(target.id.number)
            }
            Self::ImageRollback { failed } => RevisionKind::Rollback(failed.previous_revision),
            Self::Deploy { .. }
            | Self::Restore { .. }
            | Self::Clone { .. }
            | Self::Promote
            | Self::ImageUpdate { .. } => RevisionKind::Deployed,
        }
    }

    fn undoes_failure(self) -> bool {
        match self {
            Self::Rollback { after_failure, .. } => after_failure,
            Self::AutomaticRollback { .. } | Self::ImageRollback { .. } => true,
            Self::Deploy { .. }
            | Self::Restore { .. }
            | Self::Clone { .. }
            | Self::Promote
            | Self::ImageUpdate { .. } => false,
        }
    }
}

/// Adds the history, the drift and the rollout to `changes`, which write the stack as `summary`
/// describes. Returns the revision that undoes the change, if there is anything to undo.
///
/// # Errors
/// Fails if `changes` cannot be applied to `store`.
pub fn commit(
    store: &Store,
    commit: Commit<'_>,
    summary: &DeploySummary,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<Option<u64>, Conflict> {
    let origin = commit.action.describe();
    let cause = Cause {
        origin: &origin,
        kind: commit.action.kind(),
        author: commit.author,
        source: commit.source,
        after_failure: commit.action.undoes_failure(),
    };

    let undo = history::record(store, commit.stack, cause, context, changes)?;
    markers::keep_results(changes);
    markers::record_deploy(changes);
    record_drift(store, commit, cause, context, changes)?;
    begin_rollout(store, commit, summary, undo, context, changes)?;
    Ok(undo)
}

fn record_drift(
    store: &Store,
    Commit { stack, action, .. }: Commit<'_>,
    cause: Cause<'_>,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<(), Conflict> {
    match action {
        Action::Deploy { .. } | Action::Restore { .. } => {
            drift::record_deploy(store, stack, None, cause, context, changes)
        }
        Action::Rollback { target, .. } | Action::AutomaticRollback { target, .. } => {
            drift::record_deploy(store, stack, Some(target), cause, context, changes)
        }
        // These replace at most images, so they neither add nor undo an edit.
        Action::ImageUpdate { .. } | Action::ImageRollback { .. } | Action::Promote => {
            drift::keep_edits(store, stack, changes);
            Ok(())
        }
        // A new stack has no edits.
        Action::Clone { .. } => Ok(()),
    }
}

fn begin_rollout(
    store: &Store,
    Commit { action, author, .. }: Commit<'_>,
    summary: &DeploySummary,
    undo: Option<u64>,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<(), Conflict> {
    let mut requested = StackRollout {
        previous_revision: undo.unwrap_or(0),
        author: author.cloned(),
        ..StackRollout::default()
    };

    match action {
        Action::Deploy { options, access } => {
            requested.options = options;
            requested.access = access.cloned();
            rollout::begin(store, summary, requested, context, changes)
        }
        Action::Rollback { target, options, .. } => {
            requested.options = Some(options);
            requested.restored_revision = target.id.number;
            rollout::begin(store, summary, requested, context, changes)
        }
        Action::ImageUpdate { images, options } => {
            requested.options = Some(options);
            requested.images = images.to_vec();
            rollout::begin_image_update(store, summary, requested, context, changes)
        }
        Action::AutomaticRollback { failed, .. } | Action::ImageRollback { failed } => {
            rollout::begin_undo(store, summary, failed, context, changes)
        }
        Action::Restore { .. } => {
            rollout::begin_after_restore(store, summary, author, context, changes)
        }
        // The services wait for their data, and are stopped by default.
        Action::Clone { .. } => Ok(()),
        // No service changes.
        Action::Promote => Ok(()),
    }
}
