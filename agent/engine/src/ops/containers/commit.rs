//! Creates images from containers (`commit`).

use std::str::FromStr;

use shoal_image::{CommitOptions, Reference};
use shoal_proto::v1::{CommitContainerRequest, ContainerSpec, PortSpec};
use shoal_runtime::{PauseHold, Runtime, mount_points};

use super::Target;
use crate::node::Node;
use crate::ops::OpError;
use crate::{Caller, container, task};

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
    let hold = match is_up && may_pause {
        true => Some(pause(&node.runtime, id).await?),
        false => None,
    };
    let committed = tokio::select! {
        committed = node.images.commit(id, options) => committed,
        () = caller.disconnected() => return Err(OpError::Cancelled("commit canceled: the client disconnected".to_owned())),
    };
    drop(hold);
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

/// Pauses a container while its files are read. If the caller is canceled, the hold ends as soon as
/// the blocking call returns it.
async fn pause(runtime: &Runtime, id: &str) -> Result<PauseHold, OpError> {
    let runtime = runtime.clone();
    let id = id.to_owned();
    Ok(container::blocking(move || runtime.pause_for_commit(&id)).await?)
}
