//! Attributes each change made through the control API to the request's principal.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use http::{Request, Response};
use shoal_proto::v1::control_server::{ControlServer, SERVICE_NAME};
use shoal_rpc::auth::Principal;
use tonic::body::Body;
use tonic::server::NamedService;
use tower::{Service, ServiceExt};

use crate::api::Api;
use crate::leader_proxy::MAX_REQUEST;

/// The control API wrapped so that each change is attributed to the request's author.
#[derive(Clone)]
pub(crate) struct AttributedApi(pub(crate) Api);

impl NamedService for AttributedApi {
    const NAME: &'static str = SERVICE_NAME;
}

impl Service<Request<Body>> for AttributedApi {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let user = request.extensions().get::<Principal>().and_then(Principal::user);
        let api = self.0.with_author(user.cloned());
        let server = ControlServer::new(api).max_decoding_message_size(MAX_REQUEST);
        Box::pin(server.oneshot(request))
    }
}
