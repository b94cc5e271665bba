//! Managers that reach into this node for people at other nodes: its containers, images, volumes and builds.

use http::{Request, Response};
use shoal_manager::ca::{Credentials, peer_identity};
use shoal_proto::NodeId;
use shoal_proto::v1::builds_server::{self, BuildsServer};
use shoal_proto::v1::containers_server::{self, ContainersServer};
use shoal_proto::v1::images_server::{self, ImagesServer};
use shoal_proto::v1::volumes_server::{self, VolumesServer};
use tokio::sync::watch;
use tokio_util::task::TaskTracker;
use tonic::Status;
use tonic::body::Body;
use tonic::service::Routes;
use tonic::transport::server::{TcpConnectInfo, TlsConnectInfo};
use tower::ServiceExt;

use super::{BuildsApi, ContainersApi, ImagesApi, VolumesApi};
use crate::cluster::managers::Managers;
use crate::server::ToItsEnd;

/// Clones share it.
#[derive(Clone)]
pub(crate) struct Visitors {
    own: Routes,
    managers: Managers,
    credentials: watch::Receiver<Option<Credentials>>,
}

impl Visitors {
    pub(crate) fn new(
        containers: ContainersServer<ContainersApi>,
        builds: BuildsApi,
        images: ImagesApi,
        volumes: VolumesApi,
        managers: Managers,
        credentials: watch::Receiver<Option<Credentials>>,
    ) -> Self {
        let own = Routes::new(containers)
            .add_service(BuildsServer::new(builds))
            .add_service(ImagesServer::new(images))
            .add_service(VolumesServer::new(volumes));
        Self { own, managers, credentials }
    }

    /// Whether a request is about what a node has.
    pub(crate) fn expect(path: &str) -> bool {
        let service = path.strip_prefix('/').and_then(|path| path.split('/').next());
        let own = [
            builds_server::SERVICE_NAME,
            containers_server::SERVICE_NAME,
            images_server::SERVICE_NAME,
            volumes_server::SERVICE_NAME,
        ];
        service.is_some_and(|service| own.contains(&service))
    }

    pub(crate) async fn serve(self, request: Request<Body>) -> Response<Body> {
        if let Err(status) = self.check(&request) {
            return status.into_http();
        }
        match ToItsEnd::new(self.own, TaskTracker::new()).oneshot(request).await {
            Ok(answer) => answer,
            Err(never) => match never {},
        }
    }

    /// The caller is a manager by what the managers have last said.
    fn check(&self, request: &Request<Body>) -> Result<(), Status> {
        let caller = caller(request, &self.credentials)?;
        let standing = self.managers.standing().borrow().clone().unwrap_or_default();
        match standing.manager_ids.contains(&caller.to_string()) {
            true => Ok(()),
            false => {
                Err(Status::permission_denied("only managers reach into what other nodes have"))
            }
        }
    }
}

/// The node of this cluster that has sent a request, by its certificate. That the cluster's root signed it, TLS
/// has checked.
pub(crate) fn caller(
    request: &Request<Body>,
    credentials: &watch::Receiver<Option<Credentials>>,
) -> Result<NodeId, Status> {
    let connection = request.extensions().get::<TlsConnectInfo<TcpConnectInfo>>();
    let shown = connection.and_then(TlsConnectInfo::peer_certs);
    let shown = shown.as_ref().and_then(|shown| shown.first());
    let shown = shown.ok_or_else(|| Status::unauthenticated("a node must show its certificate"))?;
    let caller =
        peer_identity(shown).map_err(|error| Status::unauthenticated(error.to_string()))?;
    let own = credentials.borrow().as_ref().map(|own| own.current().identity().clone());
    match own.is_some_and(|own| own.cluster == caller.cluster) {
        true => Ok(caller.node),
        false => Err(Status::permission_denied("that certificate is of another cluster")),
    }
}
