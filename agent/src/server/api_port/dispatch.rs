//! Sends each request of the API port to the gRPC API, the Git webhooks or the dashboard.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS,
    AUTHORIZATION, CONTENT_TYPE, HOST,
};
use http::{Extensions, HeaderMap, HeaderValue, Request, Response, Version};
use shoal_dashboard::{Access, TokenSessions};
use shoal_rpc::auth::{BearerToken, LoginRequest, LoginResponse};
use shoal_rpc::client::Transport;
use shoal_rpc::method::Method;
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;
use tonic::body::Body;
use tonic_web::GrpcWebLayer;
use tower::{Layer as _, ServiceExt as _};

use super::admission::Ticket;
use super::token_limits::TokenLimits;
use super::webhook;
use crate::api::UserApi;
use crate::server::MAX_HEADER_COUNT;

/// The services behind the API port. Clones share state.
#[derive(Clone)]
pub(super) struct Dispatcher {
    api: Transport,
    dashboard: axum::Router,
    user_api: UserApi,
}

impl Dispatcher {
    /// Creates a dispatcher whose authenticated calls run on the current runtime.
    pub(super) fn new(api: UserApi) -> Self {
        let limits = TokenLimits::new();
        let handlers = Handle::current();
        let access = Access::Token(Arc::new(api.clone()));
        let user_api = api.clone();
        let api = Transport::from_fn(move |request| {
            call(api.clone(), limits.clone(), handlers.clone(), request)
        });
        Self { dashboard: shoal_dashboard::router(api.clone(), access), api, user_api }
    }

    /// Serves a request of the connection that holds `ticket`.
    pub(super) fn serve(
        self,
        mut request: Request<Body>,
        ticket: Arc<Ticket>,
    ) -> BoxFuture<'static, Response<Body>> {
        request.extensions_mut().insert(Arc::clone(&ticket));
        let path = request.uri().path();
        let is_preflight =
            request.method() == http::Method::OPTIONS && Method::lookup(path).is_ok();
        let content_type = request.headers().get(CONTENT_TYPE).map(HeaderValue::as_bytes);
        let is_grpc = content_type.is_some_and(|text| text.starts_with(b"application/grpc"))
            && !path.starts_with("/api/");

        Box::pin(async move {
            let Some(_in_progress) = ticket.begin_request() else {
                return Status::resource_exhausted("too many unauthenticated calls").into_http();
            };
            if request.headers().len() > MAX_HEADER_COUNT {
                Status::invalid_argument("too many headers").into_http()
            } else if request.uri().path().starts_with(webhook::PATH_PREFIX) {
                webhook::serve(&self.user_api, request).await
            } else if is_preflight {
                allow_any_origin(Response::default())
            } else if is_grpc {
                let Ok(response) = GrpcWebLayer::new().layer(self.api).oneshot(request).await;
                allow_any_origin(response)
            } else {
                let Ok(response) = self.dashboard.oneshot(request).await;
                response.map(Body::new)
            }
        })
    }
}

/// Serves a gRPC call that should carry a token.
async fn call(
    api: UserApi,
    limits: TokenLimits,
    handlers: Handle,
    mut request: Request<Body>,
) -> Result<Response<Body>, Status> {
    // A gRPC-Web call may arrive over HTTP/1.1 and be forwarded over HTTP/2.
    *request.version_mut() = Version::HTTP_2;
    request.headers_mut().remove(HOST);

    let ticket = take_ticket(request.extensions_mut())?;
    let transport = api.bearer(ticket.peer());
    if !api.has_valid_token(request.headers()).await {
        // The API words the rejection. All such calls share one budget.
        return limits.send(transport, String::new(), request).await;
    }

    if !ticket.authenticate() {
        return Err(Status::resource_exhausted("too many connections; close the unused ones"));
    }
    let token = token_id(request.headers()).unwrap_or_default();
    let response = handlers.spawn(limits.send(transport, token, request));
    AbortOnDropHandle::new(response).await.map_err(|error| Status::internal(error.to_string()))?
}

/// Takes the ticket of the connection on which a request arrived.
fn take_ticket(extensions: &mut Extensions) -> Result<Arc<Ticket>, Status> {
    extensions.remove().ok_or_else(|| Status::internal("the request has no connection"))
}

#[tonic::async_trait]
impl TokenSessions for UserApi {
    async fn start(
        &self,
        request: LoginRequest,
        mut extensions: Extensions,
    ) -> Result<LoginResponse, Status> {
        let address = take_ticket(&mut extensions)?.peer();
        self.log_in(request, address).await
    }

    async fn end(&self, session: &BearerToken, mut extensions: Extensions) -> Result<(), Status> {
        let address = take_ticket(&mut extensions)?.peer();
        self.log_out(session, address).await
    }
}

fn token_id(headers: &HeaderMap) -> Option<String> {
    let (_, token) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    Some(token.parse::<BearerToken>().ok()?.id().to_string())
}

/// Lets web applications on other origins use gRPC-Web (CORS). This is safe because these calls
/// accept no cookie, only a token that the application must know.
fn allow_any_origin(mut response: Response<Body>) -> Response<Body> {
    for (name, value) in [
        (ACCESS_CONTROL_ALLOW_ORIGIN, "*"),
        // The wildcard does not cover `authorization` (Fetch Standard, "CORS protocol").
        (ACCESS_CONTROL_ALLOW_HEADERS, "authorization, *"),
        (ACCESS_CONTROL_EXPOSE_HEADERS, "*"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
