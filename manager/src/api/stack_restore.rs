//! Starts the restore of a stack. The leader's loop completes it.

use std::time::SystemTime;

use shoal_core::clock_random::Context;
use shoal_core::image::missing;
use shoal_core::restore::restore_point::{Purpose, RestorePoint};
use shoal_core::restore::stack_restore::{self, Requester, RestoreError};
use shoal_core::store::{Changes, Store};
use shoal_proto::StatusExt as _;
use shoal_proto::v1::{
    ErrorReason, RemedyKind, RestoreStackRequest, SavedState, StackRestore, StackRestoreState,
};
use tonic::Status;

use super::Api;
use super::error::{denied_status, not_found};
use super::volume_operations::operation_status;
use crate::random;

impl Api {
    pub(super) async fn handle_restore_stack(
        &self,
        request: RestoreStackRequest,
    ) -> Result<StackRestore, Status> {
        let has_two_points = request.at.is_some() && !request.backup.is_empty();
        if request.stack.is_empty() || has_two_points {
            return Err(Status::invalid_argument(
                "expected a stack, and at most one of at and backup",
            ));
        }

        let mut point = self.requested_point(&request).await?;

        // Download no image for a restore that would be refused.
        let store = self.store().await?;
        let mut planned = {
            let mut random = random::bits;
            let mut changes = Changes::default();
            let context = &mut Context { now: SystemTime::now(), random: &mut random };
            let mut planned =
                self.decide_restore(&store, &point, &request, context, &mut changes)?;
            self.check_changes(&store, &mut changes)?;
            planned.warnings.extend(self.turn_note(&store, &changes));
            planned
        };
        if request.dry_run {
            planned.warnings.extend(self.preview_images(&store, &point, &request.stack)?);
            return Ok(StackRestore { state: StackRestoreState::Unspecified.into(), ..planned });
        }

        let restored = self.restore_images(&point).await?;
        self.check_unsaved_images(&store, &point, &restored)?;
        self.look_up_restored_platforms(&mut point).await;
        let started = self.change(|store, context, changes| {
            self.decide_restore(store, &point, &request, context, changes)
        });
        let (restore, _) = started.await?;
        Ok(restore)
    }

    /// Like [`Self::check_unsaved_images`], without a download. Returns a warning instead of an error
    /// if only the download can tell.
    fn preview_images(
        &self,
        store: &Store,
        point: &RestorePoint,
        stack: &str,
    ) -> Result<Option<String>, Status> {
        let Some(backup) = &point.backup else { return Ok(None) };
        let is_complete = !backup.has_failed_for(stack);
        let result = store.backup_run(&backup.id).and_then(|record| record.run.saved.as_ref());
        if let Some(saved) = saved_images(&point.images, is_complete, result) {
            return self.check_unsaved_images(store, point, &saved).map(|()| None);
        }

        let refusal = self.check_unsaved_images(store, point, &[]).err();
        Ok(refusal.map(|status| {
            format!("if the incomplete backup lacks an image, this will fail: {}", status.message())
        }))
    }

    /// Refuses a revision with an image that neither the backup nor a node has. This manager may not
    /// have reported the `restored` images yet.
    pub(super) fn check_unsaved_images(
        &self,
        store: &Store,
        point: &RestorePoint,
        restored: &[String],
    ) -> Result<(), Status> {
        let specs = point.revision.snapshot.services.iter().flat_map(|service| &service.spec);
        let unsaved = specs.filter(|spec| !restored.contains(&spec.task().container().image));
        let is_missing = |image| self.shared.dispatcher.is_image_missing(store, image);

        missing::check_specs(store, unsaved, &is_missing).map_err(|error| {
            Status::failed_precondition(format!(
                "{error}; to restore only the data, restore each volume (\"ctl volume restore\")"
            ))
            .with_action(RemedyKind::RestoreVolume, "")
        })
    }

    /// Returns the selected backup. Its snapshots need not be usable if the present data is kept.
    async fn requested_point(&self, request: &RestoreStackRequest) -> Result<RestorePoint, Status> {
        let RestoreStackRequest { stack, at, backup, .. } = request;
        if !request.keep_data {
            let point = self.restore_point(stack, *at, backup, Purpose::Restore).await?;
            check_complete(&point, request)?;
            return Ok(point);
        }

        if !request.node.is_empty() {
            return Err(Status::invalid_argument(
                "a restore that keeps the data (--keep-data) takes no node (--node), because no \
                 volume is moved",
            ));
        }
        self.find_point(&self.store().await?, stack, *at, backup).await
    }

    /// Adds the start of the restore to `changes`.
    fn decide_restore(
        &self,
        store: &Store,
        point: &RestorePoint,
        request: &RestoreStackRequest,
        context: &mut Context<'_>,
        changes: &mut Changes,
    ) -> Result<StackRestore, Status> {
        let deployer = self.user.as_ref().filter(|user| !user.is_admin());
        let requester = Requester {
            author: self.author(),
            access: deployer.map(|user| &user.access),
            consent: self.intent.consent,
            dry_run: request.dry_run,
            keep_data: request.keep_data,
        };
        let started =
            stack_restore::start(store, (point, &request.node), requester, context, changes);
        started.map_err(|error| match (error, deployer) {
            (RestoreError::Denied(denied), Some(user)) => denied_status(denied, user),
            (RestoreError::Consent(required), _) => self.refusal(&required),
            (RestoreError::InProgress(other), _) => {
                let message = |title: String| format!("cannot restore the stack during {title}");
                self.conflict(store, ErrorReason::OperationConflict, &other, message)
            }
            (RestoreError::Lookup(error), _) => not_found(error),
            (RestoreError::Operation(error), _) => operation_status(error),
            (error @ RestoreError::Taken { .. }, _) => {
                Status::failed_precondition(error.to_string())
                    .with_action(RemedyKind::CloneStack, &request.stack)
            }
            (error @ RestoreError::DataGone(_), _) => {
                Status::failed_precondition(error.to_string())
                    .with_action(RemedyKind::RestoreVolume, "")
            }
            (error, _) => Status::failed_precondition(error.to_string()),
        })
    }
}

/// Returns those of `images` that a backup has, or `None` if it is incomplete and this cluster has no
/// `result` of its run.
fn saved_images(
    images: &[String],
    is_complete: bool,
    result: Option<&SavedState>,
) -> Option<Vec<String>> {
    if is_complete {
        return Some(images.to_vec());
    }

    let missing = &result?.missing_images;
    Some(images.iter().filter(|name| !missing.contains_key(*name)).cloned().collect())
}

/// Refuses a backup that has failed for a part of the stack, unless the request names that backup.
fn check_complete(point: &RestorePoint, request: &RestoreStackRequest) -> Result<(), Status> {
    if let Some(backup) = point.backup.as_ref().filter(|_| request.backup.is_empty())
        && backup.has_failed_for(&request.stack)
    {
        return Err(Status::failed_precondition(format!(
            "{0}; to restore what it has, select backup {1:.12} (--backup {1:.12})",
            point.warnings.join("; "),
            backup.id
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dry_run_counts_on_the_images_that_the_backup_has_saved() {
        let images = ["web".to_owned(), "db".to_owned()];
        let missing_images = [("db".to_owned(), "not found".to_owned())].into();
        let result = SavedState { missing_images, ..SavedState::default() };

        for (is_complete, result, expected) in
            [(true, None, Some("web db")), (false, Some(&result), Some("web")), (false, None, None)]
        {
            let saved = saved_images(&images, is_complete, result).map(|names| names.join(" "));
            assert_eq!(saved.as_deref(), expected);
        }
    }
}
