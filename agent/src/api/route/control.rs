//! The control API as this node offers it to people: by the manager that is here, or with a word
//! about where to ask.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use http::{Request, Response};
use shoal_manager::caller_identity;
use shoal_proto::v1::Author;
use shoal_proto::v1::control_server::SERVICE_NAME;
use tonic::Status;
use tonic::body::Body;
use tonic::server::NamedService;
use tonic::transport::server::UdsConnectInfo;
use tower::{Service, ServiceExt};

use crate::cluster::managers::Managers;
use crate::cluster::role::{OwnRole, Role};
use crate::host::user;

/// Clones share it.
#[derive(Clone)]
pub(crate) struct Control {
    role: OwnRole,
    managers: Managers,
    /// This node's name.
    node: String,
}

impl Control {
    pub(crate) fn new(role: OwnRole, managers: Managers, node: String) -> Self {
        Self { role, managers, node }
    }

    /// Who is at the socket.
    fn author(&self, request: &Request<Body>) -> Author {
        let peer = request.extensions().get::<UdsConnectInfo>().and_then(|info| info.peer_cred);
        let user = peer.map(|peer| user::of_process(peer.uid(), peer.pid()));
        Author { user: user.unwrap_or_default(), node: self.node.clone() }
    }

    async fn serve(self, mut request: Request<Body>) -> Response<Body> {
        let author = self.author(&request);
        caller_identity::sign(request.headers_mut(), &author);
        match self.role.now().await {
            Role::Manager(running) => match running.control.clone().oneshot(request).await {
                Ok(answer) => answer,
                Err(never) => match never {},
            },
            Role::Worker | Role::Unknown if self.managers.is_removed() => refuse(
                "this node was taken out of the cluster, or the cluster went on without it; to join \
                 again, start the agent with an empty --data-dir, --join and --token"
                    .to_owned(),
            ),
            Role::Worker | Role::Unknown => {
                let managers = self.managers.addresses().join(", ");
                refuse(format!(
                    "this node is a worker: ask on a manager ({managers}), where \"ctl node promote {}\" \
                     makes a manager of it; images and single containers of this node can be seen to here",
                    self.node
                ))
            }
            Role::Locked => refuse(
                "this manager is locked: unlock it with \"ctl cluster unlock\"; the key is shown by \
                 \"ctl cluster unlock-key\" on a manager that runs"
                    .to_owned(),
            ),
        }
    }
}

fn refuse(message: String) -> Response<Body> {
    Status::failed_precondition(message).into_http()
}

impl NamedService for Control {
    const NAME: &'static str = SERVICE_NAME;
}

impl Service<Request<Body>> for Control {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let control = self.clone();
        Box::pin(async move { Ok(control.serve(request).await) })
    }
}
