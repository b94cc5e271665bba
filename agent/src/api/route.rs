//! Request routing: serves a call locally or forwards it to another node or to a manager.
//!
//! May depend on the handlers in `grpc` and the layers below `api`, but not on `server`.

mod container_router;
mod control;
mod fan_out;

use std::borrow::Cow;
use std::convert::Infallible;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use http::{HeaderMap, Request, Response};
use shoal_engine::StandaloneContainers;
use shoal_manager::ca::Credentials;
use shoal_rpc::client::TARGET_NODE_KEY;
use shoal_rpc::method::{Method, Route};
use tokio::sync::watch;
use tonic::Status;
use tonic::body::Body;
use tonic::service::Routes;
use tower::Service;

use self::container_router::ContainerRouter;
use self::control::Control;
use self::fan_out::FanOut;
use crate::cluster::managers::Managers;
use crate::cluster::role::RoleHandle;

/// Sends a user's request, which must already be authorized, where the method table says.
#[derive(Clone)]
pub(crate) struct Router {
    nodes: ContainerRouter,
    control: Control,
    fan_out: FanOut,
}

impl Router {
    /// Creates a router that serves requests for this node with `handlers`.
    pub(crate) fn new(
        handlers: Routes,
        containers: StandaloneContainers,
        role: RoleHandle,
        managers: Managers,
        credentials: watch::Receiver<Option<Credentials>>,
    ) -> Self {
        let control = Control::new(role.clone(), managers.clone(), containers.node().name.clone());
        let nodes = ContainerRouter::new(handlers, containers, role, managers, credentials);
        Self { fan_out: FanOut::new(nodes.clone()), nodes, control }
    }

    async fn route(self, request: Request<Body>) -> Result<Response<Body>, Status> {
        let method = Method::lookup(request.uri().path())?;
        let node = target_node(request.headers(), method).filter(|node| !self.nodes.is_local(node));
        if let Some(node) = node.map(Cow::into_owned) {
            let request = match method.name {
                "CreateContainer" | "RunContainer" => {
                    self.nodes.add_payloads(&node, method.name, request).await?
                }
                _ => request,
            };
            return self.nodes.forward_to_node(&node, request).await;
        }
        match method.route {
            Route::Local | Route::Node => Ok(self.nodes.serve_local(request).await),
            Route::Container(field) => {
                self.nodes.serve(&self.fan_out, method.name, field, request).await
            }
            Route::FanOut => self.fan_out.serve(method.name, request).await,
            Route::Manager | Route::Leader => Ok(self.control.serve(request).await),
        }
    }
}

/// Returns the name or ID of the node that a request selects, if `method` is served per node.
fn target_node<'a>(headers: &'a HeaderMap, method: &Method) -> Option<Cow<'a, str>> {
    let is_per_node = matches!(method.route, Route::Node | Route::Container(_));
    let node = headers.get(TARGET_NODE_KEY).filter(|node| is_per_node && !node.is_empty())?;
    Some(String::from_utf8_lossy(node.as_bytes()))
}

impl Service<Request<Body>> for Router {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let router = self.clone();
        Box::pin(async move { Ok(router.route(request).await.unwrap_or_else(Status::into_http)) })
    }
}
