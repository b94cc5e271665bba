//! Removes a container with its files and log.

use std::sync::Arc;
use std::time::Duration;

use oci_spec::image::ImageConfiguration;
use shoal_proto::v1::{ContainerRecord, ContainerStatus, Removal, SetContainerNetworksRequest};
use shoal_spawn::sync::Modify as _;

use super::exit::ExitAction;
use super::{StandaloneContainer, StandaloneContainers, StandaloneError, lock};
use crate::container::has_writable_storage;

/// How long to wait for the managers to acknowledge a removal.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of removed containers whose exit codes are kept.
const MAX_REMOVED: usize = 1000;

impl StandaloneContainers {
    /// Removes a container. `force` kills it if it is running, and `volumes` also removes its
    /// anonymous volumes.
    pub(crate) async fn remove(
        &self,
        container: &Arc<StandaloneContainer>,
        force: bool,
        volumes: bool,
    ) -> Result<(), StandaloneError> {
        // A request to keep the volumes wins, even if `--rm` performs the removal first.
        let mark = |record: &mut ContainerRecord| {
            let keeps_volumes = !volumes || record.removal() == Removal::WithoutVolumes;
            record.set_removal(if keeps_volumes {
                Removal::WithoutVolumes
            } else {
                Removal::WithVolumes
            });
        };
        if force && container.is_transitioning() {
            // Prevent any further start.
            self.change(container, mark);
            // Do not wait for a long grace period or a hook. If the kill fails, the lock below
            // waits instead.
            let _ = self.kill(container, nix::libc::SIGKILL).await;
        }

        let _busy = container.busy.lock().await;
        if !lock(&self.shared.list).contains_key(&container.id) {
            return Ok(());
        }
        if container.is_up() && !force {
            return Err(still_up(container));
        }

        // Mark the record first and delete it last, so that a restarted agent can finish the
        // removal. That agent removes an exited `--rm` container in any case, so its mark need not
        // be saved.
        let record = container.record();
        let has_exited = !container.may_run() && container.state().finished_at.is_some();
        match record.config().auto_remove && has_exited && volumes {
            true => mark(&mut lock(&container.record)),
            false => self.change(container, mark),
        }
        if container.is_up() {
            self.kill_for_removal(container, &record).await;
        }

        self.remove_files(container, &record).await?;
        let deleted = {
            let mut is_deleted = lock(&container.is_deleted);
            *is_deleted = true;
            self.shared.store.remove(&container.id)
        };

        self.remember_removed(container);
        lock(&self.shared.list).remove(&container.id);
        self.emit_event(container, "destroy", &[]);
        self.node().events.remove_image_labels(&container.id);
        self.release_cluster_addresses(container).await;

        // Wake clients that are waiting for the removal.
        container.changed.modify(|count| *count += 1);
        deleted.map_err(|error| {
            StandaloneError::Failed(format!("cannot remove the container's record: {error}"))
        })
    }

    /// Stops a container without a grace period.
    async fn kill_for_removal(
        &self,
        container: &Arc<StandaloneContainer>,
        record: &ContainerRecord,
    ) {
        let image = serde_json::from_str::<ImageConfiguration>(&record.image_config);
        if image.is_ok_and(|image| !has_writable_storage(record.config().spec(), &image)) {
            self.node().runtime.defer_unmount(&container.id);
        }
        self.stop_now(container, Some(Duration::ZERO), None, ExitAction::Stop).await;
    }

    /// Removes a container's writable layer and files, and its anonymous volumes if it is so
    /// marked.
    async fn remove_files(
        &self,
        container: &StandaloneContainer,
        record: &ContainerRecord,
    ) -> Result<(), StandaloneError> {
        let node = self.node();
        crate::container::remove_layer(node, &container.id).await.map_err(|error| {
            StandaloneError::Failed(format!("cannot remove the container's files: {error}"))
        })?;

        let volumes = container.record().removal() == Removal::WithVolumes;
        let mounted = self.mounted_volumes(record);
        crate::task::purge_files(node, &container.id, volumes).await;
        for (name, _) in mounted.iter().filter(|(name, _)| !node.volumes.dir(name).exists()) {
            node.events.add_volume("destroy", name, &[]);
        }
        Ok(())
    }

    /// Adds a container to the list of recently removed containers.
    fn remember_removed(&self, container: &StandaloneContainer) {
        let mut removed = lock(&self.shared.removed);
        removed.push_back((container.id.clone(), container.name(), container.state().exit_code));
        let too_many = removed.len().saturating_sub(MAX_REMOVED);
        removed.drain(..too_many);
    }

    /// Removes an exited `--rm` container, unless it has been started again.
    pub(crate) async fn auto_remove(&self, standalone: &Arc<StandaloneContainer>) {
        let should_remove = standalone.record().config.is_some_and(|config| config.auto_remove);
        let force = false;
        let with_volumes = true;
        if should_remove && let Err(error) = self.remove(standalone, force, with_volumes).await {
            tracing::warn!(container.id = standalone.id, %error, "cannot remove the container");
        }
    }

    /// Releases a removed container's cluster addresses. If no manager is reachable, this happens
    /// later.
    async fn release_cluster_addresses(&self, container: &StandaloneContainer) {
        let has_attachments = self.node().cluster.borrow().containers.contains_key(&container.id);
        let request = SetContainerNetworksRequest {
            container_id: container.id.clone(),
            ..SetContainerNetworksRequest::default()
        };
        if has_attachments {
            let release = self.node().leader_client.set_container_networks(&request);
            // The background sync retries on failure.
            let _ = tokio::time::timeout(RELEASE_TIMEOUT, release).await;
        }
        self.shared.sync_needed.notify_one();
    }

    /// Waits until the exit is recorded and, with `--rm`, the container is removed, so that clients
    /// then see the final state.
    pub(crate) async fn wait_finalized(&self, container: &Arc<StandaloneContainer>) {
        let is_auto_removed = container.record().config.is_some_and(|config| config.auto_remove);
        container
            .wait_until(|state| {
                self.is_removed(container) || (!is_auto_removed && state.finished_at.is_some())
            })
            .await;
        self.persist(container).await;
    }

    /// Returns the exit code of the most recently removed container with this ID or name.
    pub(crate) fn exit_code_of_removed(&self, text: &str) -> Option<i32> {
        let removed = lock(&self.shared.removed);
        let mut newest = removed.iter().rev();
        newest.find(|(id, name, _)| id == text || name == text).map(|(_, _, code)| *code)
    }

    /// Returns whether the container has been removed.
    pub(crate) fn is_removed(&self, container: &StandaloneContainer) -> bool {
        !lock(&self.shared.list).contains_key(&container.id)
    }
}

/// Returns the error for removing a container that is up without `force`.
fn still_up(container: &StandaloneContainer) -> StandaloneError {
    let state = match container.state().status() {
        ContainerStatus::Paused => "paused and must be unpaused first",
        ContainerStatus::Restarting => "restarting",
        _ => "running",
    };
    StandaloneError::Conflict(format!(
        "cannot remove container {:?}: container is {state}: stop the container before \
                 removing or force remove",
        container.name()
    ))
}
