//! gRPC handlers of the `Builds` service.

use shoal_proto::v1;
use shoal_proto::v1::builds_server::Builds;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Streaming};

use super::{Reply, ResponseStream, client_pid, input, reply, reply_stream};
use crate::build::CommandRunner;
use crate::node::Node;
use crate::ops::BuildOps;

/// The `Builds` gRPC service.
#[derive(Clone)]
pub struct BuildsApi {
    ops: BuildOps,
}

impl BuildsApi {
    /// Creates the service. Cancelling `stop` aborts all builds.
    pub fn new(node: Node, commands: CommandRunner, stop: CancellationToken) -> Self {
        Self { ops: BuildOps::new(node, commands, stop) }
    }
}

#[tonic::async_trait]
impl Builds for BuildsApi {
    type BuildStream = ResponseStream<v1::BuildProgress>;

    async fn build(
        &self,
        request: Request<Streaming<v1::BuildRequest>>,
    ) -> Reply<Self::BuildStream> {
        let process = client_pid(&request);
        reply_stream(self.ops.build(input(request), process).await)
    }

    async fn list_build_cache(
        &self,
        _: Request<v1::ListBuildCacheRequest>,
    ) -> Reply<v1::ListBuildCacheResponse> {
        reply(self.ops.list_build_cache().await)
    }

    async fn list_stack_builds(
        &self,
        _: Request<v1::ListStackBuildsRequest>,
    ) -> Reply<v1::ListStackBuildsResponse> {
        reply(Ok(self.ops.list_stack_builds()))
    }

    async fn prune_build_cache(
        &self,
        request: Request<v1::PruneBuildCacheRequest>,
    ) -> Reply<v1::PruneBuildCacheResponse> {
        reply(self.ops.prune_build_cache(request.into_inner()).await)
    }
}
