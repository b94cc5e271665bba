//! gRPC handlers of the `Images` service.

use shoal_proto::v1;
use shoal_proto::v1::images_server::Images;
use tonic::{Request, Streaming};

use super::{Reply, ResponseStream, caller_of, client_pid, input, reply, reply_stream};
use crate::ops::ImageOps;
use crate::standalone::StandaloneContainers;

/// The `Images` gRPC service.
#[derive(Clone)]
pub struct ImagesApi {
    ops: ImageOps,
}

impl ImagesApi {
    /// Creates the service.
    pub fn new(standalone: StandaloneContainers) -> Self {
        Self { ops: ImageOps::new(standalone) }
    }
}

#[tonic::async_trait]
impl Images for ImagesApi {
    async fn check_login(
        &self,
        request: Request<v1::CheckLoginRequest>,
    ) -> Reply<v1::CheckLoginResponse> {
        reply(self.ops.check_login(request.into_inner()).await)
    }

    async fn resolve_image(
        &self,
        request: Request<v1::ResolveImageRequest>,
    ) -> Reply<v1::ResolveImageResponse> {
        reply(self.ops.resolve_image(request.into_inner()).await)
    }

    async fn inspect_remote_image(
        &self,
        request: Request<v1::InspectRemoteImageRequest>,
    ) -> Reply<v1::InspectRemoteImageResponse> {
        reply(self.ops.inspect_remote_image(request.into_inner()).await)
    }

    async fn check_image_tag(
        &self,
        request: Request<v1::CheckImageTagRequest>,
    ) -> Reply<v1::CheckImageTagResponse> {
        reply(self.ops.check_image_tag(request.into_inner()).await)
    }

    type PullImageStream = ResponseStream<v1::PullImageProgress>;

    async fn pull_image(
        &self,
        request: Request<v1::PullImageRequest>,
    ) -> Reply<Self::PullImageStream> {
        reply_stream(self.ops.pull_image(request.into_inner()))
    }

    async fn replicate_image(
        &self,
        request: Request<v1::ReplicateImageRequest>,
    ) -> Reply<v1::ReplicateImageResponse> {
        reply(self.ops.replicate_image(request.into_inner()).await)
    }

    async fn create_image_index(
        &self,
        request: Request<v1::CreateImageIndexRequest>,
    ) -> Reply<v1::CreateImageIndexResponse> {
        reply(self.ops.create_image_index(request.into_inner()).await)
    }

    type PushImageStream = ResponseStream<v1::PushImageProgress>;

    async fn push_image(
        &self,
        request: Request<v1::PushImageRequest>,
    ) -> Reply<Self::PushImageStream> {
        reply_stream(self.ops.push_image(request.into_inner()))
    }

    async fn import_image(
        &self,
        request: Request<Streaming<v1::ImportImageRequest>>,
    ) -> Reply<v1::ImportImageResponse> {
        let caller = caller_of(&request);
        let process = client_pid(&request);
        reply(self.ops.import_image(input(request), caller, process).await)
    }

    async fn list_images(
        &self,
        request: Request<v1::ListImagesRequest>,
    ) -> Reply<v1::ListImagesResponse> {
        reply(self.ops.list_images(request.into_inner()).await)
    }

    async fn remove_image(
        &self,
        request: Request<v1::RemoveImageRequest>,
    ) -> Reply<v1::RemoveImageResponse> {
        reply(self.ops.remove_image(request.into_inner()).await)
    }

    async fn tag_image(
        &self,
        request: Request<v1::TagImageRequest>,
    ) -> Reply<v1::TagImageResponse> {
        reply(self.ops.tag_image(request.into_inner()).await)
    }

    async fn inspect_image(
        &self,
        request: Request<v1::InspectImageRequest>,
    ) -> Reply<v1::InspectImageResponse> {
        reply(self.ops.inspect_image(request.into_inner()).await)
    }

    async fn prune_images(
        &self,
        request: Request<v1::PruneImagesRequest>,
    ) -> Reply<v1::PruneImagesResponse> {
        reply(self.ops.prune_images(request.into_inner()).await)
    }

    type SaveImagesStream = ResponseStream<v1::ImageArchive>;

    async fn save_images(
        &self,
        request: Request<v1::SaveImagesRequest>,
    ) -> Reply<Self::SaveImagesStream> {
        reply_stream(self.ops.save_images(request.into_inner()))
    }

    async fn load_images(
        &self,
        request: Request<Streaming<v1::ArchivePart>>,
    ) -> Reply<v1::LoadImagesResponse> {
        let caller = caller_of(&request);
        let process = client_pid(&request);
        reply(self.ops.load_images(input(request), caller, process).await)
    }

    async fn verify_images(
        &self,
        request: Request<v1::VerifyImagesRequest>,
    ) -> Reply<v1::VerifyImagesResponse> {
        reply(self.ops.verify_images(request.into_inner()).await)
    }
}
