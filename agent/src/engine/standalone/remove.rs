//! Removes a container with its files and log.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::v1::{ContainerRecord, PlaceContainerRequest, Removal};

use super::exit::Ending;
use super::{Single, SingleError, Singles, lock};

/// For the managers to hear that it is gone.
const PATIENCE: Duration = Duration::from_secs(1);
/// So many that were removed have their exit codes remembered.
const REMEMBERED: usize = 1000;

impl Singles {
    /// `force`: also one that runs, which is killed. `volumes`: its anonymous volumes too.
    pub(crate) async fn remove(
        &self,
        single: &Arc<Single>,
        force: bool,
        volumes: bool,
    ) -> Result<(), SingleError> {
        // What somebody has said is to stay does, also where `--rm` gets to the removal before him.
        let mark = |record: &mut ContainerRecord| {
            let stay = !volumes || record.removal() == Removal::WithoutVolumes;
            record.set_removal(if stay { Removal::WithoutVolumes } else { Removal::WithVolumes });
        };
        if force && single.is_on_its_way() {
            // No start follows.
            self.change(single, mark);
            // A stop may have any time left, and a hook has no limit. Where this fails, it is waited for.
            let _ = self.kill(single, nix::libc::SIGKILL).await;
        }
        let _busy = single.busy.lock().await;
        if !lock(&self.shared.list).contains_key(&single.id) {
            return Ok(());
        }
        if single.is_up() && !force {
            return Err(SingleError::Conflict(format!(
                "container {} is running; stop it first, or remove it with --force",
                single.name()
            )));
        }
        // First of all, and the record goes last: an agent that begins meanwhile finds what is left to do in it.
        self.change(single, mark);
        if single.is_up() {
            self.stop_now(single, Some(Duration::ZERO), None, Ending::Stop).await;
        }
        let node = self.node();
        let failed = |what: &str, error: String| SingleError::Failed(format!("{what}: {error}"));
        crate::engine::container::remove_layer(node, &single.id)
            .await
            .map_err(|error| failed("its files", error.to_string()))?;
        let volumes = single.record().removal() == Removal::WithVolumes;
        crate::engine::task::forget_files(node, &single.id, volumes).await;
        let record = {
            let mut is_forgotten = lock(&single.is_forgotten);
            *is_forgotten = true;
            self.shared.store.remove(&single.id)
        };
        {
            let mut removed = lock(&self.shared.removed);
            removed.push_back((single.id.clone(), single.name(), single.state().exit_code));
            let too_many = removed.len().saturating_sub(REMEMBERED);
            removed.drain(..too_many);
        }
        lock(&self.shared.list).remove(&single.id);
        self.note(single, "destroy", &[]);
        self.give_places_back(single).await;
        // Those who wait for its removal.
        single.changed.send_modify(|count| *count += 1);
        record.map_err(|error| failed("its record", error.to_string()))
    }

    /// Removes one that is to go with its end (`--rm`), unless somebody has started it again meanwhile.
    pub(super) async fn remove_ended(&self, single: &Arc<Single>) {
        let is_to_go = single.record().config.is_some_and(|config| config.auto_remove);
        if is_to_go && let Err(error) = self.remove(single, false, true).await {
            tracing::warn!(container.id = single.id, %error, "can't remove it");
        }
    }

    /// Its addresses are free once it is gone; when no manager is in reach, some time later.
    async fn give_places_back(&self, single: &Single) {
        let has_places = self.node().cluster.borrow().containers.contains_key(&single.id);
        let gone = PlaceContainerRequest {
            container_id: single.id.clone(),
            ..PlaceContainerRequest::default()
        };
        if has_places {
            let told = self.node().uplink.place(&gone);
            // What is not told now is told later.
            let _ = tokio::time::timeout(PATIENCE, told).await;
        }
        self.shared.placing.notify_one();
    }

    /// Waits until the end of its run is recorded and, where it is to be, it is removed: whoever
    /// hears of the end finds things as they are to be.
    pub(crate) async fn until_settled(&self, single: &Arc<Single>) {
        let removed = single.record().config.is_some_and(|config| config.auto_remove);
        single
            .until(|state| self.is_gone(single) || (!removed && state.finished_at.is_some()))
            .await;
        self.keep_for_good(single).await;
    }

    /// How the last of that id or name has ended that was removed.
    pub(crate) fn exit_code_of_removed(&self, text: &str) -> Option<i32> {
        let removed = lock(&self.shared.removed);
        let mut newest = removed.iter().rev();
        newest.find(|(id, name, _)| id == text || name == text).map(|(_, _, code)| *code)
    }

    /// Whether it has been removed.
    pub(crate) fn is_gone(&self, single: &Single) -> bool {
        !lock(&self.shared.list).contains_key(&single.id)
    }
}
