//! What people do with the images that are here.

use std::io::{self, Write};
use std::str::FromStr;

use shoal_image::{ImageError, PruneOptions, Reference, Removed};
use shoal_proto::api::time::system_time;
use shoal_proto::v1;
use shoal_proto::v1::{ArchivePart, ImageArchive, ImageLayer};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status, Streaming};

use super::archive_input::Given;
use super::{BACKLOG, refused, summary};
use crate::api::grpc::{caller_of, process_of};
use crate::engine::node::Node;
use crate::engine::standalone::Singles;
use crate::engine::task;

/// Says who uses an image by the names that people know.
pub(super) async fn remove(
    singles: &Singles,
    request: v1::RemoveImageRequest,
) -> Result<Removed, Status> {
    let images = &singles.node().images;
    // Single containers have a copy of their image's settings: its volumes, health check and stop signal. Tasks have none.
    let tasks = task::all(singles.node()).into_iter().map(|task| task.id).collect();
    let removed = images.remove_sparing(&request.image, request.force, tasks).await;
    removed.map_err(|error| {
        let ImageError::InUse { image, users } = error else { return refused(&error) };
        let users: Vec<String> = users.iter().map(|id| name(singles, id)).collect();
        match users.first().filter(|_| request.force) {
            Some(task) => Status::failed_precondition(format!(
                "image {image} is needed by {task}; update or remove its service first"
            )),
            None => refused(&ImageError::InUse { image, users }),
        }
    })
}

fn name(singles: &Singles, id: &str) -> String {
    if let Ok(single) = singles.find(id) {
        return format!("container {}", single.name());
    }
    match task::find_by_id(singles.node(), id) {
        Some(task) => format!("container {}.{}", task.service_name, task.slot),
        None => format!("container {id}"),
    }
}

pub(super) async fn tag(node: &Node, request: v1::TagImageRequest) -> Result<(), Status> {
    let name = Reference::from_str(&request.name)
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    node.images.tag(&request.image, &name).await.map_err(|error| refused(&error))
}

pub(super) async fn inspect(node: &Node, name: &str) -> Result<v1::InspectImageResponse, Status> {
    let details = node.images.details(name).await.map_err(|error| refused(&error))?;
    let details = details.ok_or_else(|| refused(&ImageError::NotHere(name.to_owned())))?;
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
) -> Result<v1::PruneImagesResponse, Status> {
    let options = PruneOptions {
        all: request.all,
        until: request.until.as_ref().map(system_time),
        labels: request.labels,
        without_labels: request.without_labels,
    };
    let pruned = node.images.prune(options).await.map_err(|error| refused(&error))?;
    Ok(v1::PruneImagesResponse {
        untagged: pruned.removed.untagged,
        deleted: pruned.removed.deleted.iter().map(ToString::to_string).collect(),
        freed_bytes: pruned.freed,
        needed: pruned.needed.iter().map(ToString::to_string).collect(),
    })
}

pub(super) type Archive = ReceiverStream<Result<ImageArchive, Status>>;

pub(super) fn save(node: &Node, names: Vec<String>) -> Archive {
    let (sender, stream) = mpsc::channel(BACKLOG);
    let (images, output) = (node.images.clone(), Chunks(sender.clone()));
    tokio::spawn(async move {
        if let Err(error) = images.save(&names, output).await {
            // Gone meanwhile: nobody to tell.
            let _ = sender.send(Err(refused(&error))).await;
        }
    });
    ReceiverStream::new(stream)
}

/// The writing end of a stream, for a thread of its own.
struct Chunks(mpsc::Sender<Result<ImageArchive, Status>>);

impl Write for Chunks {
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
    request: Request<Streaming<ArchivePart>>,
) -> Result<v1::LoadImagesResponse, Status> {
    let (caller, process) = (caller_of(&request), process_of(&request));
    let archive = Given::new(caller.clone(), process, request.into_inner()).await?;
    let loaded = tokio::select! {
        loaded = node.images.load(archive) => loaded.map_err(|error| refused(&error))?,
        () = caller.gone() => return Err(Status::cancelled("nobody waits for the images any more")),
    };
    let image = |one: shoal_image::Loaded| v1::LoadedImage {
        id: one.id.to_string(),
        names: one.names,
        taken_from: one.taken_from.into_iter().map(|(name, id)| (name, id.to_string())).collect(),
    };
    Ok(v1::LoadImagesResponse { images: loaded.into_iter().map(image).collect() })
}

pub(super) async fn verify(
    node: &Node,
    names: Vec<String>,
) -> Result<v1::VerifyImagesResponse, Status> {
    let wanted = if names.is_empty() { vec![None] } else { names.iter().map(Some).collect() };
    let mut damages = Vec::new();
    for name in wanted {
        let found = node.images.verify(name.map(String::as_str)).await;
        damages.extend(found.map_err(|error| refused(&error))?);
    }
    let damages = damages
        .into_iter()
        .map(|one| v1::ImageDamage { image: one.image.to_string(), reason: one.reason });
    Ok(v1::VerifyImagesResponse { damages: damages.collect() })
}
