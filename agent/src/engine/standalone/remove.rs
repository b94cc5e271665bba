//! Removes a container with its files and log.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::v1::{ContainerRecord, Removal, SetContainerNetworksRequest};

use super::exit::ExitAction;
use super::{StandaloneContainer, StandaloneContainers, StandaloneError, lock};

/// How long to wait for the managers to acknowledge a removal.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of removed containers whose exit codes are kept.
const MAX_REMOVED: usize = 1000;

impl StandaloneContainers {
    /// Removes a container. `force` kills it if it is running, and `volumes` also removes its
    /// anonymous volumes.
    pub(crate) async fn remove(
        &self,
        single: &Arc<StandaloneContainer>,
        force: bool,
        volumes: bool,
    ) -> Result<(), StandaloneError> {
        // A request to keep the volumes wins, even if `--rm` performs the removal first.
        let mark = |record: &mut ContainerRecord| {
            let stay = !volumes || record.removal() == Removal::WithoutVolumes;
            record.set_removal(if stay { Removal::WithoutVolumes } else { Removal::WithVolumes });
        };
        if force && single.is_transitioning() {
            // Prevent any further start.
            self.change(single, mark);
            // Do not wait for a long grace period or a hook. If the kill fails, the lock below
            // waits instead.
            let _ = self.kill(single, nix::libc::SIGKILL).await;
        }
        let _busy = single.busy.lock().await;
        if !lock(&self.shared.list).contains_key(&single.id) {
            return Ok(());
        }
        if single.is_up() && !force {
            return Err(StandaloneError::Conflict(format!(
                "container {} is running; stop it first, or remove it with --force",
                single.name()
            )));
        }
        // Mark the record first and delete it last, so that a restarted agent can finish the
        // removal.
        self.change(single, mark);
        if single.is_up() {
            self.stop_now(single, Some(Duration::ZERO), None, ExitAction::Stop).await;
        }
        let node = self.node();
        let failed =
            |what: &str, error: String| StandaloneError::Failed(format!("{what}: {error}"));
        crate::engine::container::remove_layer(node, &single.id)
            .await
            .map_err(|error| failed("cannot remove the container's files", error.to_string()))?;
        let volumes = single.record().removal() == Removal::WithVolumes;
        crate::engine::task::purge_files(node, &single.id, volumes).await;
        let record = {
            let mut is_deleted = lock(&single.is_deleted);
            *is_deleted = true;
            self.shared.store.remove(&single.id)
        };
        {
            let mut removed = lock(&self.shared.removed);
            removed.push_back((single.id.clone(), single.name(), single.state().exit_code));
            let too_many = removed.len().saturating_sub(MAX_REMOVED);
            removed.drain(..too_many);
        }
        lock(&self.shared.list).remove(&single.id);
        self.emit_event(single, "destroy", &[]);
        self.release_cluster_addresses(single).await;
        // Wake clients that are waiting for the removal.
        single.changed.send_modify(|count| *count += 1);
        record.map_err(|error| failed("cannot remove the container's record", error.to_string()))
    }

    /// Removes an exited `--rm` container, unless it has been started again.
    pub(super) async fn auto_remove(&self, single: &Arc<StandaloneContainer>) {
        let should_remove = single.record().config.is_some_and(|config| config.auto_remove);
        if should_remove && let Err(error) = self.remove(single, false, true).await {
            tracing::warn!(container.id = single.id, %error, "cannot remove the container");
        }
    }

    /// Releases a removed container's cluster addresses. If no manager is reachable, this happens
    /// later.
    async fn release_cluster_addresses(&self, single: &StandaloneContainer) {
        let has_attachments = self.node().cluster.borrow().containers.contains_key(&single.id);
        let request = SetContainerNetworksRequest {
            container_id: single.id.clone(),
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
    pub(crate) async fn wait_finalized(&self, single: &Arc<StandaloneContainer>) {
        let removed = single.record().config.is_some_and(|config| config.auto_remove);
        single
            .wait_until(|state| {
                self.is_removed(single) || (!removed && state.finished_at.is_some())
            })
            .await;
        self.persist(single).await;
    }

    /// Returns the exit code of the most recently removed container with this ID or name.
    pub(crate) fn exit_code_of_removed(&self, text: &str) -> Option<i32> {
        let removed = lock(&self.shared.removed);
        let mut newest = removed.iter().rev();
        newest.find(|(id, name, _)| id == text || name == text).map(|(_, _, code)| *code)
    }

    /// Returns whether the container has been removed.
    pub(crate) fn is_removed(&self, single: &StandaloneContainer) -> bool {
        !lock(&self.shared.list).contains_key(&single.id)
    }
}
