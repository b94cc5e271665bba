//! Deletes what a removed stack has left on this node.
//!
//! Whatever is about to be released is an error, so that the caller retries. What a container or a
//! service outside the stack uses is kept without an error, because that may never end. The logs
//! need no step here: the managers have them discarded once their stack is gone.

use shoal_image::StackRemains;
use shoal_proto::spec::label::STACK_LABEL;
use shoal_proto::spec::volume::is_valid_name;
use shoal_proto::v1::{RemoveStackDataRequest, RemoveStackDataResponse, Task, VolumeRequest};
use shoal_proto::volume::anonymous_creator;

use super::VolumeOps;
use crate::ops::OpError;
use crate::ops::usage::UsageMonitor;
use crate::task;
use crate::volume::{Volume, VolumeError};

/// Separates the name of a volume from the number of its stale copy.
const STALE_INFIX: &str = ".stale-";

impl VolumeOps {
    /// Deletes the one-off containers, volumes, images, build cache and usage history of a stack.
    ///
    /// # Errors
    /// Fails if the name is invalid, a task, an operation or a build still holds the stack's data,
    /// or the data cannot be deleted.
    pub(crate) async fn remove_stack_data(
        &self,
        request: RemoveStackDataRequest,
        usage: &UsageMonitor,
    ) -> Result<RemoveStackDataResponse, OpError> {
        let stack = request.stack.as_str();
        if !is_valid_name(stack) {
            return Err(OpError::Invalid(format!("invalid stack name {stack:?}")));
        }
        let is_own = |task: &&Task| {
            task.spec().container().labels.get(STACK_LABEL).is_some_and(|label| label == stack)
        };
        if let Some(task) = self.tasks().iter().find(is_own) {
            return Err(busy(stack, &format!("a task of {} is on this node", task.service_name)));
        }

        self.remove_one_offs_of(stack).await?;

        // A volume that cannot be deleted must not keep the images on the disk.
        let volumes_removed = self.remove_volumes_of(&request).await;
        let remains = self.standalone.node().images.remove_stack(stack).await?;
        let forgotten = usage.forget_stack(stack).await;

        volumes_removed.and(self.check_remains(stack, &remains)).and(forgotten)?;
        Ok(RemoveStackDataResponse {})
    }

    /// Returns the tasks that are assigned to this node or have yet to stop.
    fn tasks(&self) -> Vec<Task> {
        let node = self.standalone.node();
        let mut tasks = task::all(node);
        tasks.extend(node.leaving().values().cloned());
        tasks
    }

    /// Removes the containers that run like a service of the stack. They would keep its data in use.
    async fn remove_one_offs_of(&self, stack: &str) -> Result<(), OpError> {
        let prefix = format!("{stack}_");
        for container in self.standalone.all() {
            if container.record().config().service_name.starts_with(&prefix) {
                let (force, with_volumes) = (true, true);
                self.standalone.remove(&container, force, with_volumes).await?;
            }
        }
        Ok(())
    }

    /// Removes the stack's volumes. Returns the first error, after it has tried all of them.
    async fn remove_volumes_of(&self, request: &RemoveStackDataRequest) -> Result<(), OpError> {
        let volumes = self.blocking(|standalone| standalone.node().volumes.all()).await?;
        let mut result = Ok(());
        for volume in volumes.into_iter().filter(|volume| is_selected(volume, request)) {
            let removal = VolumeRequest { name: volume.name, ..VolumeRequest::default() };
            match self.remove_volume(removal).await {
                Ok(_) | Err(OpError::Volume(VolumeError::Missing(_))) => {}
                // The stack has no task here, so the user is not its own.
                Err(OpError::Volume(error @ VolumeError::InUse { .. })) => {
                    tracing::info!(stack = request.stack, %error, "removed stack's volume kept");
                }
                Err(error) => result = result.and(Err(error)),
            }
        }
        result
    }

    /// Fails if the image store has kept anything that no container outside the stack uses.
    fn check_remains(&self, stack: &str, remains: &StackRemains) -> Result<(), OpError> {
        if remains.has_build {
            return Err(busy(stack, "a build uses its cache"));
        }

        let mut containers: Vec<String> = self.tasks().into_iter().map(|task| task.id).collect();
        containers.extend(self.standalone.all().into_iter().map(|entry| entry.id.clone()));
        // The IDs of a container's snapshots start with its own ID.
        let is_of_container =
            |snapshot: &String| containers.iter().any(|id| snapshot.starts_with(id));
        match remains.images.iter().find(|(_, users)| !users.iter().any(is_of_container)) {
            Some((id, _)) => Err(busy(stack, &format!("image {} is in use", id.short()))),
            None => Ok(()),
        }
    }
}

fn busy(stack: &str, reason: &str) -> OpError {
    OpError::Conflict(format!("cannot delete the data of stack {stack} yet: {reason}"))
}

/// Returns whether `volume` belongs to the stack of `request`, and no other stack needs it.
fn is_selected(volume: &Volume, request: &RemoveStackDataRequest) -> bool {
    let prefix = format!("{}_", request.stack);
    let original = volume.name.split_once(STALE_INFIX).map_or(&*volume.name, |(name, _)| name);
    let is_listed = anonymous_creator(original).is_some()
        && request.volumes.iter().any(|name| name == original);

    let is_own = match volume.labels.get(STACK_LABEL) {
        Some(stack) => *stack == request.stack,
        None => is_listed || volume.name.starts_with(&prefix),
    };
    is_own && volume.services.iter().all(|service| service.starts_with(&prefix))
}

#[cfg(test)]
mod tests {
    use shoal_proto::TaskId;

    use super::*;
    use crate::volume::Volumes;

    #[test]
    fn selects_volumes_by_label_and_only_unlabeled_ones_by_name() {
        let [listed, unlisted] =
            [7, 8].map(|bits| Volumes::anonymous(&TaskId::from_bits(bits).to_string(), "/data"));
        let volumes = vec![listed.clone(), "named".to_owned()];
        let request = RemoveStackDataRequest { stack: "pr".to_owned(), volumes };

        for (name, label, service, expected) in [
            ("custom", Some("pr"), None, true),
            ("pr_data", None, None, true),
            ("pr_data.stale-1", None, None, true),
            (&Volumes::slot_volume("pr_db", 1, "/data"), None, None, true),
            (&listed, None, None, true),
            (&format!("{listed}.stale-2"), None, None, true),
            ("pr_data", Some("pr"), Some("pr_db"), true),
            ("pr_data", Some("pr"), Some("shop_db"), false),
            ("pr_data", Some("shop"), None, false),
            ("pr-2_data", None, None, false),
            (&listed, Some("shop"), None, false),
            (&unlisted, None, None, false),
            ("named", None, None, false),
        ] {
            let labels = label.map(|stack| (STACK_LABEL.to_owned(), stack.to_owned()));
            let volume = Volume {
                name: name.to_owned(),
                labels: labels.into_iter().collect(),
                options: [].into(),
                created: None,
                is_anonymous: false,
                copy_id: String::new(),
                is_stale: false,
                services: service.into_iter().map(str::to_owned).collect(),
            };
            assert_eq!(is_selected(&volume, &request), expected, "{name} {label:?} {service:?}");
        }
    }
}
