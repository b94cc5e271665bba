//! Creates images from containers (`commit`).

use std::collections::BTreeMap;
use std::str::FromStr;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use shoal_image::{CommitOptions, Reference};
use shoal_proto::v1::{CommitContainerRequest, ContainerSpec, PortSpec};
use shoal_runtime::{Runtime, mount_points};

use super::Target;
use crate::container::backup_pause::stays_paused;
use crate::node::Node;
use crate::ops::OpError;
use crate::{Caller, container, task};

/// Per-task commit locks. Without them, one commit could unpause the container while another is
/// still reading it.
#[derive(Debug, Default)]
pub(super) struct CommitLocks(Mutex<BTreeMap<String, Weak<shoal_spawn::sync::Mutex<()>>>>);

impl CommitLocks {
    pub(super) fn for_task(&self, task: &str) -> Arc<shoal_spawn::sync::Mutex<()>> {
        let mut all = self.0.lock();
        all.retain(|_, lock| lock.strong_count() > 0);
        let lock = all.get(task).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(task.to_owned(), Arc::downgrade(&lock));
        lock
    }
}

/// Creates an image from a container's filesystem and returns its ID. Canceled if the client
/// disconnects.
pub(super) async fn commit(
    node: &Node,
    target: &Target,
    request: CommitContainerRequest,
    caller: &Caller,
) -> Result<String, OpError> {
    let may_pause = !request.no_pause;
    let options = commit_options(node, target, request).await?;

    let id = target.id();
    let is_up = container::may_run(&node.runtime, id).await;
    let guard = match is_up && may_pause && !stays_paused(&node.runtime, id).await {
        true => Some(PauseGuard::new(&node.runtime, id).await?),
        false => None,
    };
    let committed = tokio::select! {
        committed = node.images.commit(id, options) => committed,
        () = caller.disconnected() => return Err(OpError::Cancelled("commit canceled: the client disconnected".to_owned())),
    };
    drop(guard);
    let image = committed?;

    // Sync the image to disk. If the container is removed next, a power failure would otherwise
    // lose both.
    node.images.flush().await?;
    Ok(image.id.to_string())
}

/// Returns the configuration and the metadata of the new image.
async fn commit_options(
    node: &Node,
    target: &Target,
    request: CommitContainerRequest,
) -> Result<CommitOptions, OpError> {
    let reference = match request.reference.as_str() {
        "" => None,
        name => Some(Reference::from_str(name)?),
    };

    let (image, spec, ports) = configuration_of(node, target).await?;
    let overrides = match request.config.as_str() {
        "" => serde_json::Map::new(),
        json => serde_json::from_str(json)
            .map_err(|error| OpError::Invalid(format!("invalid image config: {error}")))?,
    };
    let config = container::committed(&image, &spec, &ports, overrides).map_err(|error| {
        OpError::Failed(format!("invalid image configuration for the container: {error}"))
    })?;

    let (rootfs, _) = super::files::snapshot(node, target.id()).await?;
    let stubs = mount_points(&rootfs).map_err(|error| OpError::Failed(error.to_string()))?;
    Ok(CommitOptions {
        config,
        reference,
        changes: request.changes,
        author: request.author,
        comment: request.comment,
        created_by: spec.args.join(" "),
        excluded: stubs.into_iter().map(str::to_owned).collect(),
    })
}

/// Returns the configuration of the container's image as JSON, its spec and its published ports.
async fn configuration_of(
    node: &Node,
    target: &Target,
) -> Result<(String, ContainerSpec, Vec<PortSpec>), OpError> {
    Ok(match target {
        Target::Standalone(container) => {
            let record = container.record();
            let config = record.config.unwrap_or_default();
            (record.image_config, config.spec.unwrap_or_default(), config.ports)
        }
        Target::Task(task) => {
            let snapshot = node.images.snapshot(&task.id).await?;
            let image = snapshot.and_then(|(_, image)| image);
            let details = match &image {
                Some(image) => node.images.details(image.id.as_str()).await,
                None => Ok(None),
            };
            let config = details?.map(|details| details.config);
            let spec = task::effective_spec(node, task)?;
            (config.unwrap_or_default(), spec, Vec::new())
        }
    })
}

/// Guard that keeps a container paused while its files are read.
struct PauseGuard {
    runtime: Runtime,
    id: String,
}

impl PauseGuard {
    async fn new(runtime: &Runtime, id: &str) -> Result<Self, OpError> {
        let guard = Self { runtime: runtime.clone(), id: id.to_owned() };
        let runtime = runtime.clone();
        let id = id.to_owned();
        let paused = container::blocking(move || runtime.pause(&id, true)).await;
        paused.map(|()| guard).map_err(OpError::from)
    }
}

impl Drop for PauseGuard {
    fn drop(&mut self) {
        if let Err(error) = self.runtime.pause(&self.id, false) {
            tracing::warn!(container.id = self.id, %error, "cannot unpause the container after commit");
        }
    }
}
