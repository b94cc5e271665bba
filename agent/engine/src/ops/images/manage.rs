//! Local image operations: remove, tag, inspect, prune, save, load and verify.

use std::io::{self, Write};
use std::str::FromStr;

use shoal_image::{ImageError, PruneOptions, Reference, Removed};
use shoal_proto::api::time::system_time;
use shoal_proto::v1;
use shoal_proto::v1::{ArchivePart, ImageArchive, ImageLayer};
use tokio::sync::mpsc;

use super::archive_input::ArchiveInput;
use super::{BACKLOG, summary};
use crate::node::Node;
use crate::ops::{OpError, OpStream, response_stream};
use crate::standalone::StandaloneContainers;
use crate::{Caller, task};

/// Removes an image. If it is in use, the error lists the containers by name.
pub(super) async fn remove(
    standalone: &StandaloneContainers,
    request: v1::RemoveImageRequest,
) -> Result<Removed, OpError> {
    let images = &standalone.node().images;
    // Never force-remove a task's image. Only standalone containers keep a copy of its volumes,
    // health check and stop signal.
    let tasks = task::all(standalone.node()).into_iter().map(|task| task.id).collect();
    let removed = images.remove_sparing(&request.image, request.force, tasks).await;
    removed.map_err(|error| {
        let ImageError::InUse { image, users } = error else { return error.into() };
        let users: Vec<String> =
            users.iter().map(|id| describe_container(standalone, id)).collect();
        match users.first() {
            // Only a task can block a forced removal.
            Some(task) if request.force => OpError::Conflict(format!(
                "image {image} is needed by {task}; update or remove its service first"
            )),
            _ => ImageError::InUse { image, users }.into(),
        }
    })
}

fn describe_container(standalone: &StandaloneContainers, id: &str) -> String {
    if let Ok(container) = standalone.find(id) {
        return format!("container {}", container.name());
    }
    match task::find_by_id(standalone.node(), id) {
        Some(task) => format!("container {}.{}", task.service_name, task.slot),
        None => format!("container {id}"),
    }
}

pub(super) async fn tag(node: &Node, request: v1::TagImageRequest) -> Result<(), OpError> {
    let name = Reference::from_str(&request.name)?;
    if request.reader.is_none() && request.stack.is_empty() {
        return Ok(node.images.tag(&request.image, &name).await?);
    }
    // The source may change after the check, which is harmless because the tag adds no owner.
    let image = node.images.resolve(&request.image).await?;
    let image = image.ok_or_else(|| ImageError::NotFound(request.image.clone()))?;
    let credentials = node.registry_auth(None).for_reader(request.reader);
    node.images.authorize(&image.id, &request.image, &credentials).await?;
    match request.stack.as_str() {
        "" => Ok(node.images.alias(&request.image, &name).await?),
        stack => Ok(node.images.tag_for_stack(stack, &request.image, &name).await?),
    }
}

pub(super) async fn inspect(node: &Node, name: &str) -> Result<v1::InspectImageResponse, OpError> {
    let details = node.images.details(name).await?;
    let details = details.ok_or_else(|| ImageError::NotFound(name.to_owned()))?;
    let layers = details.layers.into_iter();
    let layers = layers
        .map(|layer| ImageLayer {
            diff_id: layer.diff_id.to_string(),
            size: layer.size,
            disk_bytes: layer.on_disk,
        })
        .collect();
    Ok(v1::InspectImageResponse {
        image: Some(summary(&details.image)),
        config: details.config,
        manifest_digest: details.image.manifest_digest.to_string(),
        layers,
    })
}

pub(super) async fn prune(
    node: &Node,
    request: v1::PruneImagesRequest,
) -> Result<v1::PruneImagesResponse, OpError> {
    let options = PruneOptions {
        all: request.all,
        until: request.until.as_ref().map(system_time),
        labels: request.labels,
        without_labels: request.without_labels,
    };
    let pruned = node.images.prune(options).await?;
    Ok(v1::PruneImagesResponse {
        untagged: pruned.removed.untagged,
        deleted: pruned.removed.deleted.iter().map(ToString::to_string).collect(),
        freed_bytes: pruned.freed,
        needed: pruned.needed.iter().map(ToString::to_string).collect(),
    })
}

pub(super) fn save(node: &Node, names: Vec<String>) -> OpStream<ImageArchive> {
    let (sender, stream) = mpsc::channel(BACKLOG);
    let images = node.images.clone();
    let output = ChunkWriter(sender.clone());
    let produce = async move {
        if let Err(error) = images.save(&names, output).await {
            // The client may have disconnected.
            let _ = sender.send(Err(error.into())).await;
        }
    };
    response_stream::spawn(produce, stream)
}

/// Blocking writer that sends chunks to a response stream.
struct ChunkWriter(mpsc::Sender<Result<ImageArchive, OpError>>);

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Ok(ImageArchive { data: bytes.to_vec().into() }));
        sent.map(|()| bytes.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(super) async fn load(
    node: &Node,
    request: OpStream<ArchivePart>,
    caller: Caller,
    process: Option<i32>,
) -> Result<v1::LoadImagesResponse, OpError> {
    let archive = ArchiveInput::new(caller.clone(), process, request).await?;
    let loaded = tokio::select! {
        loaded = node.images.load(archive) => loaded?,
        () = caller.disconnected() => return Err(OpError::Cancelled("load canceled: the client disconnected".to_owned())),
    };
    let image = |loaded: shoal_image::Loaded| v1::LoadedImage {
        id: loaded.id.to_string(),
        names: loaded.names,
        moved_tags: loaded
            .taken_from
            .into_iter()
            .map(|(name, id)| (name, id.to_string()))
            .collect(),
    };
    Ok(v1::LoadImagesResponse { images: loaded.into_iter().map(image).collect() })
}

pub(super) async fn verify(
    node: &Node,
    names: Vec<String>,
) -> Result<v1::VerifyImagesResponse, OpError> {
    // `None` verifies all images.
    let wanted = if names.is_empty() { vec![None] } else { names.iter().map(Some).collect() };
    let mut damages = Vec::new();
    for name in wanted {
        let found = node.images.verify(name.map(String::as_str)).await;
        damages.extend(found?);
    }
    let damages = damages.into_iter().map(|corruption| v1::ImageCorruption {
        image: corruption.image.to_string(),
        reason: corruption.reason,
    });
    Ok(v1::VerifyImagesResponse { corruptions: damages.collect() })
}
