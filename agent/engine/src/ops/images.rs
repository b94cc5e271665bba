//! The image API.

mod archive_input;
mod manage;

use std::str::FromStr;
use std::sync::Arc;

use shoal_image::{
    ImageStore, ImageSummary, ImportOptions, LayerProgress, LayerState, Platform, PullEvent,
    PushMode, Reference,
};
use shoal_proto::api::time::timestamp;
use shoal_proto::spec::image_name::DOCKER_HUB;
use shoal_proto::spec::label::matches_labels;
use shoal_proto::v1;
use shoal_proto::v1::pull_image_progress::Progress;
use shoal_proto::v1::{
    ImageOrigin, PullImageProgress, PushImageProgress, import_image_request, push_image_progress,
};
use tokio::sync::mpsc;
use tokio_stream::StreamExt;

use super::{OpError, OpStream, response_stream};
use crate::Caller;
use crate::node::{Node, registry_auth};
use crate::standalone::StandaloneContainers;
use archive_input::ArchiveInput;

/// Number of progress messages buffered for the client. Further updates are dropped.
const BACKLOG: usize = 64;

/// Operations on this node's images.
#[derive(Clone)]
pub(crate) struct ImageOps {
    standalone: StandaloneContainers,
    node: Node,
    images: ImageStore,
}

impl ImageOps {
    pub(crate) fn new(standalone: StandaloneContainers) -> Self {
        let node = standalone.node().clone();
        Self { images: node.images.clone(), node, standalone }
    }

    /// Keeps a drill, whose tasks may have the Docker socket, from writing to a registry.
    fn check_push(&self) -> Result<(), OpError> {
        if crate::container::drill::is_active(&self.node) { Err(OpError::Isolated) } else { Ok(()) }
    }
}

/// Records an event of the image with the name or ID `image`.
async fn record_event(node: &Node, action: &str, image: &str, name: &str) {
    let found = node.images.resolve(image).await.ok().flatten();
    let id = found.as_ref().map_or(image, |found| found.id.as_str());
    node.events.add_image(action, (id, name), found.as_ref().map(|found| &found.config));
}

/// Returns the requested platform, or the host's if none is given.
fn platform(platform: Option<v1::Platform>) -> Platform {
    match platform {
        Some(wanted) if !wanted.architecture.is_empty() => Platform::from(&wanted),
        _ => Platform::host(),
    }
}

fn import_options(header: v1::ImportImageHeader) -> Result<ImportOptions, OpError> {
    let reference = match header.reference.as_str() {
        "" => None,
        name => Some(name.parse()?),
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
    Ok(options)
}

fn to_proto(image: ImageSummary) -> v1::ImageSummary {
    v1::ImageSummary {
        id: image.id.to_string(),
        tags: image.tags,
        digests: image.digests,
        created: image.created.map(timestamp),
        size: image.size,
        platform: Some(image.platform.into()),
        restricted: image.is_restricted,
        ..v1::ImageSummary::default()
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
        ..v1::ImageSummary::default()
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
    PushImageProgress { progress: Some(progress), manifest_bytes: 0 }
}

/// Each method implements the `Images` RPC of the same name, which documents its behavior.
impl ImageOps {
    pub(crate) async fn check_login(
        &self,
        request: v1::CheckLoginRequest,
    ) -> Result<v1::CheckLoginResponse, OpError> {
        let login = request.registry_auth.unwrap_or_default();
        let registry = login.registry.clone();
        self.images.check_login(&registry, registry_auth::credentials(login)).await?;
        Ok(v1::CheckLoginResponse {})
    }

    pub(crate) async fn resolve_image(
        &self,
        request: v1::ResolveImageRequest,
    ) -> Result<v1::ResolveImageResponse, OpError> {
        let v1::ResolveImageRequest {
            reference,
            registry_auth,
            deployed_local_digest,
            reader,
            earlier_digest,
        } = request;
        let reference = Reference::from_str(&reference)?;
        // The service runs an image that was built or loaded in the cluster. Keep its digest,
        // rather than look up the same name on Docker Hub, unless this node has built or pulled the
        // tag.
        if !deployed_local_digest.is_empty()
            && reference.registry() == DOCKER_HUB
            && !self.images.has_own_tag(&reference)
        {
            let digest = deployed_local_digest;
            let origin = ImageOrigin::Local.into();
            return Ok(v1::ResolveImageResponse { digest, cached: true, origin, earlier: None });
        }

        let has_client_auth = registry_auth.is_some();
        let credentials = self.node.registry_auth(registry_auth).for_reader(reader);
        let found = self.images.pin(&reference, &credentials).await?;
        // Report a denial during the deploy. The task's node makes the check that counts.
        if let Some(id) = self.images.id_of(found.digest.as_str()).filter(|_| found.is_local) {
            self.images.authorize(&id, &reference.familiar(), &credentials).await?;
        }

        let mut earlier = None;
        if let Ok(digest) = earlier_digest.parse() {
            let compared = self.images.compare(&reference, &digest, &found.digest, &credentials);
            earlier = compared.await.ok();
        }

        let digest = found.digest.to_string();
        let cached = found.is_cached;
        let pinned = reference.with_digest(found.digest);
        let node_credentials = self.node.registry_auth(None);

        // An image is private if only the client's credentials can read it.
        let origin = if found.is_local {
            ImageOrigin::Local
        } else if has_client_auth
            && !cached
            && self.images.is_refused(&pinned, &node_credentials).await
        {
            ImageOrigin::Private
        } else {
            ImageOrigin::Registry
        };
        Ok(v1::ResolveImageResponse { digest, cached, origin: origin.into(), earlier })
    }

    pub(crate) async fn inspect_remote_image(
        &self,
        request: v1::InspectRemoteImageRequest,
    ) -> Result<v1::InspectRemoteImageResponse, OpError> {
        let reference = Reference::from_str(&request.reference)?;
        let origin = request.origin.map(|_| request.origin());
        let credentials = self.node.registry_auth(request.registry_auth);
        let (mut found, credentials) = match origin.zip(reference.digest()) {
            Some((origin, digest)) => {
                let credentials = credentials.for_origin(origin);
                (self.images.inspect_digest(&reference, digest, &credentials).await?, credentials)
            }
            None => (self.images.inspect_remote(&reference, &credentials).await?, credentials),
        };

        if request.with_volumes
            && let Ok(digest) = found.digest.parse()
        {
            let others = found.platforms.iter().map(Platform::from);
            let platforms: Vec<_> = [Platform::host()].into_iter().chain(others).collect();
            found.volumes =
                self.images.declared_volumes(&reference, &digest, &platforms, &credentials).await?;
        }
        Ok(found)
    }

    pub(crate) async fn check_image_tag(
        &self,
        mut request: v1::CheckImageTagRequest,
    ) -> Result<v1::CheckImageTagResponse, OpError> {
        let reference = Reference::from_str(&request.reference)?;
        let credentials = self.node.registry_auth(request.registry_auth.take());
        Ok(self.images.check_tag(&reference, &request, &credentials).await?)
    }

    pub(crate) async fn replicate_image(
        &self,
        request: v1::ReplicateImageRequest,
    ) -> Result<v1::ReplicateImageResponse, OpError> {
        let reference = Reference::from_str(&request.reference)?;
        let origin = request.origin();
        if reference.digest().is_none() {
            return Err(OpError::Invalid(format!(
                "cannot replicate {reference}: it has no digest"
            )));
        }
        let platforms = request.platforms.iter().map(Platform::from).collect();
        let credentials = self.node.registry_auth(request.registry_auth).for_origin(origin);
        let credentials = credentials.for_reader(request.reader);
        self.images.replicate(&reference, &platforms, &credentials).await?;
        Ok(v1::ReplicateImageResponse {})
    }

    pub(crate) async fn create_image_index(
        &self,
        request: v1::CreateImageIndexRequest,
    ) -> Result<v1::CreateImageIndexResponse, OpError> {
        self.check_push()?;
        let name = Reference::from_str(&request.reference)?;
        let images = request
            .images
            .iter()
            .map(|image| Reference::from_str(image))
            .collect::<Result<Vec<_>, _>>()?;
        let credentials =
            self.node.registry_auth(request.registry_auths).for_reader(request.reader);
        let digest = self.images.create_index(&name, &images, &credentials).await?;
        Ok(v1::CreateImageIndexResponse { digest: digest.to_string() })
    }

    pub(crate) fn pull_image(
        &self,
        request: v1::PullImageRequest,
    ) -> Result<OpStream<PullImageProgress>, OpError> {
        let reference = Reference::from_str(&request.reference)?;
        let platform = platform(request.platform);
        let name = request.reference;
        let credentials = self.node.registry_auth(request.registry_auth).for_reader(request.reader);
        let images = self.images.clone();
        let history = Arc::clone(self.standalone.history());

        let (sender, stream) = mpsc::channel(BACKLOG);
        let produce = async move {
            let updates = sender.clone();
            let pull = images.pull(&reference, &platform, &credentials, |event| {
                // Drop updates if the client reads slowly.
                let _ = updates.try_send(Ok(progress(event)));
            });
            let pull = async {
                images.detect_damage(&reference).await;
                pull.await
            };

            let result = tokio::select! {
                result = pull => result,
                // The client disconnected. Cancel the pull unless other callers share it.
                () = sender.closed() => return,
            };
            let last = match result {
                Ok(image) => {
                    history.add_image("pull", (image.id.as_str(), &name), Some(&image.config));
                    Ok(PullImageProgress { progress: Some(Progress::Done(summary(&image))) })
                }
                Err(error) => Err(error.into()),
            };
            // The client may have disconnected.
            let _ = sender.send(last).await;
        };

        Ok(response_stream::spawn(produce, stream))
    }

    pub(crate) fn push_image(
        &self,
        request: v1::PushImageRequest,
    ) -> Result<OpStream<PushImageProgress>, OpError> {
        use push_image_progress::Progress;
        self.check_push()?;
        let v1::PushImageRequest { reference, registry_auth, by_digest, reader } = request;

        let node = self.node.clone();
        let name = reference;
        let reference = Reference::from_str(&name)?;
        let credentials = self.node.registry_auth(registry_auth).for_reader(reader);
        let images = self.images.clone();

        let (sender, stream) = mpsc::channel(BACKLOG);
        let produce = async move {
            let updates = sender.clone();
            let mode = if by_digest { PushMode::DigestOnly } else { PushMode::Tagged };
            let push = images.push_as(&reference, mode, &credentials, |event| {
                if let PullEvent::Layer(progress) = event {
                    let _ = updates.try_send(Ok(pushed(Progress::Layer(layer(progress)))));
                }
            });

            let result = tokio::select! {
                result = push => result,
                () = sender.closed() => return,
            };
            let last = match result {
                Ok(digest) => {
                    let progress = Some(Progress::Done(digest.to_string()));
                    record_event(&node, "push", &name, &name).await;
                    // The image may have been removed during the push.
                    let manifest_bytes = images.document_size(digest).await.unwrap_or(0);
                    Ok(PushImageProgress { progress, manifest_bytes })
                }
                Err(error) => Err(error.into()),
            };
            // The client may have disconnected.
            let _ = sender.send(last).await;
        };

        Ok(response_stream::spawn(produce, stream))
    }

    pub(crate) async fn import_image(
        &self,
        request: OpStream<v1::ImportImageRequest>,
        caller: Caller,
        process: Option<i32>,
    ) -> Result<v1::ImportImageResponse, OpError> {
        use import_image_request::Part;

        let mut parts = request;
        let first = parts.next().await.transpose()?.and_then(|first| first.part);
        let Some(Part::Header(header)) = first else {
            return Err(OpError::Invalid("the first import message must be a header".to_owned()));
        };
        let options = import_options(header)?;

        let parts = parts.map(|part| match part?.part {
            Some(Part::Archive(part)) => Ok(part),
            _ => Err(OpError::Invalid(
                "invalid import stream: expected archive data after the header".to_owned(),
            )),
        });
        let archive = ArchiveInput::new(caller.clone(), process, parts).await?;
        let image = tokio::select! {
            image = self.images.import(archive, options) => image?,
            () = caller.disconnected() => return Err(OpError::Cancelled("import canceled: the client disconnected".to_owned())),
        };

        let name = image.tags.first().map_or("", |name| name);
        record_event(&self.node, "import", image.id.as_str(), name).await;
        Ok(v1::ImportImageResponse { image: Some(summary(&image)) })
    }

    pub(crate) async fn list_images(
        &self,
        request: v1::ListImagesRequest,
    ) -> Result<v1::ListImagesResponse, OpError> {
        let mut images = Vec::new();
        if request.labels.is_empty() && !request.details {
            images.extend(self.images.list().await?.into_iter().map(to_proto));
        } else {
            // Labels require reading each image's configuration.
            for (image, labels) in self.images.list_with_labels().await? {
                if !matches_labels(&labels, &request.labels, &[]) {
                    continue;
                }
                let containers = self.images.user_count(&image.id) as u64;
                images.push(match request.details {
                    true => v1::ImageSummary { labels, containers, ..to_proto(image) },
                    false => to_proto(image),
                });
            }
        }

        if request.prunable {
            let prunable = self.images.prunable().await?;
            images.retain(|image| prunable.iter().any(|id| id.as_str() == image.id));
        }
        Ok(v1::ListImagesResponse { images, ..Default::default() })
    }

    pub(crate) async fn remove_image(
        &self,
        request: v1::RemoveImageRequest,
    ) -> Result<v1::RemoveImageResponse, OpError> {
        let id = self.images.id_of(&request.image).map(|id| id.to_string());
        let removed = manage::remove(&self.standalone, request).await?;
        let deleted: Vec<String> = removed.deleted.iter().map(ToString::to_string).collect();
        self.record_removals(id.as_deref(), &removed.untagged, &deleted);
        Ok(v1::RemoveImageResponse { untagged: removed.untagged, deleted })
    }

    /// Records the local events for removed tags and images. The managers record them too.
    fn record_removals(&self, id: Option<&str>, untagged: &[String], deleted: &[String]) {
        for name in untagged {
            self.node.events.add_image("untag", (id.unwrap_or(name), name), None);
        }
        for id in deleted {
            self.node.events.add_image("delete", (id, id), None);
        }
    }

    pub(crate) async fn tag_image(
        &self,
        request: v1::TagImageRequest,
    ) -> Result<v1::TagImageResponse, OpError> {
        let name = request.name.clone();
        manage::tag(&self.node, request).await?;
        record_event(&self.node, "tag", &name, &name).await;
        Ok(v1::TagImageResponse {})
    }

    pub(crate) async fn inspect_image(
        &self,
        request: v1::InspectImageRequest,
    ) -> Result<v1::InspectImageResponse, OpError> {
        manage::inspect(&self.node, &request.image).await
    }

    pub(crate) async fn prune_images(
        &self,
        request: v1::PruneImagesRequest,
    ) -> Result<v1::PruneImagesResponse, OpError> {
        let pruned = manage::prune(&self.node, request).await?;
        self.record_removals(None, &pruned.untagged, &pruned.deleted);
        self.node.events.add_prune("image", pruned.freed_bytes);
        Ok(pruned)
    }

    pub(crate) fn save_images(
        &self,
        request: v1::SaveImagesRequest,
    ) -> Result<OpStream<v1::ImageArchive>, OpError> {
        for name in &request.images {
            if let Some(id) = self.images.id_of(name) {
                self.node.events.add_image("save", (id.as_str(), name), None);
            }
        }
        Ok(manage::save(&self.node, request.images))
    }

    pub(crate) async fn load_images(
        &self,
        request: OpStream<v1::ArchivePart>,
        caller: Caller,
        process: Option<i32>,
    ) -> Result<v1::LoadImagesResponse, OpError> {
        let loaded = manage::load(&self.node, request, caller, process).await?;
        for image in &loaded.images {
            let name = image.names.first().map_or("", |name| name);
            record_event(&self.node, "load", &image.id, name).await;
        }
        Ok(loaded)
    }

    pub(crate) async fn verify_images(
        &self,
        request: v1::VerifyImagesRequest,
    ) -> Result<v1::VerifyImagesResponse, OpError> {
        manage::verify(&self.node, request.images).await
    }
}
