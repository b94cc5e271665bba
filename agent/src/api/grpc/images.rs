//! The node's images.

mod archive_input;
mod manage;

use std::pin::Pin;
use std::str::FromStr;
use std::sync::Arc;

use shoal_image::{
    ImageError, ImageStore, ImageSummary, ImportOptions, LayerProgress, LayerState, Platform,
    PullEvent, Reference,
};
use shoal_proto::api::time::timestamp;
use shoal_proto::v1;
use shoal_proto::v1::images_server::Images;
use shoal_proto::v1::pull_image_progress::Progress;
use shoal_proto::v1::{
    PullImageProgress, PushImageProgress, import_image_request, push_image_progress,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::{Request, Response, Status, Streaming};

use crate::api::grpc::{caller_of, process_of};
use crate::engine::node::{Node, registry_auth};
use crate::engine::standalone::{History, Singles};
use archive_input::Given;

/// Progress messages that wait for the client; further ones of the same kind are dropped.
const BACKLOG: usize = 64;

/// The node's images, served.
#[derive(Clone)]
pub(crate) struct ImagesApi {
    singles: Singles,
    node: Node,
    images: ImageStore,
}

impl ImagesApi {
    pub(crate) fn new(singles: Singles) -> Self {
        let node = singles.node().clone();
        Self { images: node.images.clone(), node, singles }
    }
}

/// That one goes or loses a name is told by the managers, with the reason.
fn note(history: &History, action: &str, id: &str, name: &str) {
    history.add("image", action, (id, name), []);
}

fn refused(error: &ImageError) -> Status {
    let message = error.to_string();
    match error {
        ImageError::NotHere(_) => Status::not_found(message),
        ImageError::Instruction(_) | ImageError::NewName(_) | ImageError::Load(_) => {
            Status::invalid_argument(message)
        }
        ImageError::InUse { .. } | ImageError::NoManager => Status::failed_precondition(message),
        _ => Status::unknown(message),
    }
}

fn platform(platform: Option<v1::Platform>) -> Platform {
    match platform {
        Some(wanted) if !wanted.architecture.is_empty() => Platform::from(&wanted),
        _ => Platform::host(),
    }
}

fn wire(image: ImageSummary) -> v1::ImageSummary {
    v1::ImageSummary {
        id: image.id.to_string(),
        tags: image.tags,
        digests: image.digests,
        created: image.created.map(timestamp),
        size: image.size,
        platform: Some(image.platform.into()),
    }
}

fn summary(image: &shoal_image::Image) -> v1::ImageSummary {
    v1::ImageSummary {
        id: image.id.to_string(),
        tags: image.tags.clone(),
        digests: image.digests.clone(),
        created: None,
        size: image.size,
        platform: Some(image.platform.clone().into()),
    }
}

fn layer(layer: LayerProgress) -> v1::LayerProgress {
    let state = match layer.state {
        LayerState::Waiting => "waiting",
        LayerState::Downloading => "downloading",
        LayerState::Exists => "exists",
        LayerState::Done => "done",
        LayerState::Uploading => "uploading",
        LayerState::Mounted => "mounted",
        LayerState::Packing => "packing",
    };
    v1::LayerProgress {
        digest: layer.digest.to_string(),
        state: state.to_owned(),
        current_bytes: layer.current,
        total_bytes: layer.total,
    }
}

fn progress(event: PullEvent) -> PullImageProgress {
    let progress = match event {
        PullEvent::Resolved(digest) => Progress::ResolvedDigest(digest.to_string()),
        PullEvent::Layer(progress) => Progress::Layer(layer(progress)),
    };
    PullImageProgress { progress: Some(progress) }
}

fn pushed(progress: push_image_progress::Progress) -> PushImageProgress {
    PushImageProgress { progress: Some(progress) }
}

#[tonic::async_trait]
impl Images for ImagesApi {
    async fn check_login(
        &self,
        request: Request<v1::CheckLoginRequest>,
    ) -> Result<Response<v1::CheckLoginResponse>, Status> {
        let login = request.into_inner().login.unwrap_or_default();
        let registry = login.registry.clone();
        let checked = self.images.check_login(&registry, registry_auth::credentials(login)).await;
        checked.map_err(|error| refused(&error))?;
        Ok(Response::new(v1::CheckLoginResponse {}))
    }

    async fn resolve_image(
        &self,
        request: Request<v1::ResolveImageRequest>,
    ) -> Result<Response<v1::ResolveImageResponse>, Status> {
        let v1::ResolveImageRequest { reference, login } = request.into_inner();
        let reference = Reference::from_str(&reference)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let found = self.images.pin(&reference, &self.node.logins(login)).await;
        let found = found.map_err(|error| refused(&error))?;
        let (digest, remembered) = (found.digest.to_string(), found.is_remembered);
        Ok(Response::new(v1::ResolveImageResponse { digest, remembered }))
    }

    type PullImageStream = Pin<Box<dyn Stream<Item = Result<PullImageProgress, Status>> + Send>>;

    async fn pull_image(
        &self,
        request: Request<v1::PullImageRequest>,
    ) -> Result<Response<Self::PullImageStream>, Status> {
        let request = request.into_inner();
        let reference = Reference::from_str(&request.reference)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let platform = platform(request.platform);
        let name = request.reference;
        let logins = self.node.logins(request.login);
        let (images, history) = (self.images.clone(), Arc::clone(self.singles.history()));
        let (sender, stream) = mpsc::channel(BACKLOG);
        tokio::spawn(async move {
            let tell = sender.clone();
            let pull = images.pull(&reference, &platform, &logins, |event| {
                // A client that reads slowly sees fewer steps.
                let _ = tell.try_send(Ok(progress(event)));
            });
            let result = tokio::select! {
                result = pull => result,
                // The client went away: so does the work, unless others wait for it too.
                () = sender.closed() => return,
            };
            let last = match result {
                Ok(image) => {
                    note(&history, "pull", image.id.as_str(), &name);
                    Ok(PullImageProgress { progress: Some(Progress::Done(summary(&image))) })
                }
                Err(error) => Err(refused(&error)),
            };
            // Gone meanwhile: nobody to tell.
            let _ = sender.send(last).await;
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(stream))))
    }

    type PushImageStream = Pin<Box<dyn Stream<Item = Result<PushImageProgress, Status>> + Send>>;

    async fn push_image(
        &self,
        request: Request<v1::PushImageRequest>,
    ) -> Result<Response<Self::PushImageStream>, Status> {
        use push_image_progress::Progress;
        let v1::PushImageRequest { reference, login } = request.into_inner();
        let reference = Reference::from_str(&reference)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let logins = self.node.logins(login);
        let images = self.images.clone();
        let (sender, stream) = mpsc::channel(BACKLOG);
        tokio::spawn(async move {
            let tell = sender.clone();
            let push = images.push(&reference, &logins, |event| {
                if let PullEvent::Layer(progress) = event {
                    let _ = tell.try_send(Ok(pushed(Progress::Layer(layer(progress)))));
                }
            });
            let result = tokio::select! {
                result = push => result,
                () = sender.closed() => return,
            };
            let last = result.map(|digest| pushed(Progress::Done(digest.to_string())));
            // Gone meanwhile: nobody to tell.
            let _ = sender.send(last.map_err(|error| refused(&error))).await;
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(stream))))
    }

    async fn import_image(
        &self,
        request: Request<Streaming<v1::ImportImageRequest>>,
    ) -> Result<Response<v1::ImportImageResponse>, Status> {
        use import_image_request::Part;
        let (caller, process) = (caller_of(&request), process_of(&request));
        let mut parts = request.into_inner();
        let first = parts.next().await.transpose()?.and_then(|first| first.part);
        let Some(Part::Header(header)) = first else {
            return Err(Status::invalid_argument("an import begins with its header"));
        };
        let reference = match header.reference.as_str() {
            "" => None,
            name => Some(name.parse().map_err(|error: shoal_image::ReferenceError| {
                Status::invalid_argument(error.to_string())
            })?),
        };
        let mut options = ImportOptions { reference, ..ImportOptions::default() };
        options.cmd = header.cmd;
        options.entrypoint = header.entrypoint;
        options.env = header.env;
        options.expose = header.expose;
        options.working_dir = Some(header.working_dir).filter(|dir| !dir.is_empty());
        options.user = Some(header.user).filter(|user| !user.is_empty());
        options.labels = header.labels;
        options.changes = header.changes;
        options.platform = platform(header.platform);
        if !header.comment.is_empty() {
            options.comment = header.comment;
        }
        let parts = parts.map(|part| match part?.part {
            Some(Part::Archive(part)) => Ok(part),
            _ => Err(Status::invalid_argument("an import has one header, and then its archive")),
        });
        let archive = Given::new(caller.clone(), process, parts).await?;
        let image = tokio::select! {
            image = self.images.import(archive, options) => image.map_err(|error| refused(&error))?,
            () = caller.gone() => return Err(Status::cancelled("nobody waits for the image any more")),
        };
        let name = image.tags.first().map_or("", |name| name);
        note(self.singles.history(), "import", image.id.as_str(), name);
        Ok(Response::new(v1::ImportImageResponse { image: Some(summary(&image)) }))
    }

    async fn list_images(
        &self,
        request: Request<v1::ListImagesRequest>,
    ) -> Result<Response<v1::ListImagesResponse>, Status> {
        let labels = request.into_inner().labels;
        let images = match labels.is_empty() {
            true => self.images.list().await,
            // Their configurations have to be read for it.
            false => self.images.labelled(labels).await,
        };
        let images = images.map_err(|error| refused(&error))?;
        let images = images.into_iter().map(wire).collect();
        Ok(Response::new(v1::ListImagesResponse { images }))
    }

    async fn remove_image(
        &self,
        request: Request<v1::RemoveImageRequest>,
    ) -> Result<Response<v1::RemoveImageResponse>, Status> {
        let removed = manage::remove(&self.singles, request.into_inner()).await?;
        Ok(Response::new(v1::RemoveImageResponse {
            untagged: removed.untagged,
            deleted: removed.deleted.iter().map(ToString::to_string).collect(),
        }))
    }

    async fn tag_image(
        &self,
        request: Request<v1::TagImageRequest>,
    ) -> Result<Response<v1::TagImageResponse>, Status> {
        let request = request.into_inner();
        let name = request.name.clone();
        manage::tag(&self.node, request).await?;
        let image = self.images.resolve(&name).await.ok().flatten();
        let id = image.map(|image| image.id.to_string()).unwrap_or_default();
        note(self.singles.history(), "tag", &id, &name);
        Ok(Response::new(v1::TagImageResponse {}))
    }

    async fn inspect_image(
        &self,
        request: Request<v1::InspectImageRequest>,
    ) -> Result<Response<v1::InspectImageResponse>, Status> {
        manage::inspect(&self.node, &request.into_inner().image).await.map(Response::new)
    }

    async fn prune_images(
        &self,
        request: Request<v1::PruneImagesRequest>,
    ) -> Result<Response<v1::PruneImagesResponse>, Status> {
        manage::prune(&self.node, request.into_inner()).await.map(Response::new)
    }

    type SaveImagesStream = manage::Archive;

    async fn save_images(
        &self,
        request: Request<v1::SaveImagesRequest>,
    ) -> Result<Response<Self::SaveImagesStream>, Status> {
        Ok(Response::new(manage::save(&self.node, request.into_inner().images)))
    }

    async fn load_images(
        &self,
        request: Request<Streaming<v1::ArchivePart>>,
    ) -> Result<Response<v1::LoadImagesResponse>, Status> {
        let loaded = manage::load(&self.node, request).await?;
        for image in &loaded.images {
            let name = image.names.first().map_or("", |name| name);
            note(self.singles.history(), "load", &image.id, name);
        }
        Ok(Response::new(loaded))
    }

    async fn verify_images(
        &self,
        request: Request<v1::VerifyImagesRequest>,
    ) -> Result<Response<v1::VerifyImagesResponse>, Status> {
        manage::verify(&self.node, request.into_inner().images).await.map(Response::new)
    }
}
