//! Routes requests to handlers, and rejects the endpoints that Shoal does not implement.

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use http::{HeaderValue, Method, StatusCode, Uri};
use shoal_proto::panic_scope::catch_future;
use shoal_rpc::client::{Client, EXACT_CONTAINER_KEY, Transport};
use shoal_rpc::containment::{Report, contain_body};
use tower::ServiceExt as _;

use crate::Api;
use crate::buildkit::BuildKit;
use crate::error::{ApiError, Result};
use crate::version::ApiVersion;

/// The Docker Engine API as a request handler, independent of any connection.
#[derive(Clone)]
pub struct DockerApi {
    router: Router,
    pub(crate) buildkit: Option<BuildKit>,
}

impl DockerApi {
    /// Creates a handler that has the permissions of `transport`.
    #[must_use]
    pub fn new(transport: Transport) -> Self {
        let transport = crate::cancellation::cancel_on_drop(transport);
        let router = Router::new()
            .merge(crate::build::routes())
            .merge(crate::buildkit::routes())
            .merge(crate::containers::routes())
            .merge(crate::files::routes())
            .merge(crate::images::routes())
            .merge(crate::logs::routes())
            .merge(crate::networks::routes())
            .merge(crate::stats::routes())
            .merge(crate::stdio::routes())
            .merge(crate::swarm::routes())
            .merge(crate::system::routes())
            .merge(crate::volumes::routes())
            .fallback(unknown_endpoint)
            .method_not_allowed_fallback(unknown_endpoint);
        let client = Client::new(transport.with_metadata(EXACT_CONTAINER_KEY, "1"));
        // A disconnect drops the handler, which ends the wait.
        let client = client.on_wait(|_| std::ops::ControlFlow::Continue(()));
        Self { router: router.with_state(Api { client }), buildkit: None }
    }

    /// Creates a handler that also serves BuildKit's API, whose clients can occupy much memory.
    pub(crate) fn with_buildkit(transport: Transport) -> Self {
        let client = Client::new(crate::cancellation::cancel_on_drop(transport.clone()));
        Self { buildkit: Some(BuildKit::new(client)), ..Self::new(transport) }
    }

    /// Serves one request. A panic in the handler, or in the body of its response, fails the request.
    pub async fn handle(self, request: Request) -> Response {
        match catch_future(self.route(request)).await {
            Ok(response) => response.map(|body| {
                Body::new(contain_body(tonic::body::Body::new(body), Report::HttpError))
            }),
            Err(panicked) => ApiError::internal(panicked).into_response(),
        }
    }

    async fn route(self, mut request: Request) -> Response {
        if let Some(buildkit) = self.buildkit {
            request.extensions_mut().insert(buildkit);
        }
        let mut response = match strip_version(request) {
            Ok(request) => self.router.oneshot(request).await.into_response(),
            Err(error) => error.into_response(),
        };
        let headers = response.headers_mut();
        if let Ok(version) = HeaderValue::try_from(ApiVersion::MAX.to_string()) {
            headers.insert("api-version", version);
        }
        for (name, value) in [
            ("docker-experimental", "false"),
            ("ostype", "linux"),
            ("server", concat!("Shoal/", env!("CARGO_PKG_VERSION"), " (linux)")),
        ] {
            headers.insert(name, HeaderValue::from_static(value));
        }
        response
    }
}

/// Moves the API version from the request's path to its extensions.
fn strip_version(mut request: Request) -> Result<Request> {
    let target = request.uri().path_and_query().map_or("/", |target| target.as_str());
    let (version, rest) = ApiVersion::split(target)?;
    // Container names start with a slash in responses, and clients put them into paths unchanged.
    let rest = match rest.strip_prefix("/containers//") {
        Some(name) => format!("/containers/{name}"),
        None => rest.to_owned(),
    };
    *request.uri_mut() = Uri::try_from(rest).map_err(ApiError::bad_request)?;
    request.extensions_mut().insert(version);
    Ok(request)
}

async fn unknown_endpoint(method: Method, uri: Uri) -> ApiError {
    let segments: Vec<&str> = uri.path().split('/').skip(1).collect();
    let (feature, alternative) = match segments[..] {
        // `docker inspect` tries every kind of object, and stops at any error other than 404.
        ["plugins", ref name @ .., "json"] => {
            return ApiError::not_found("plugin", &name.join("/"));
        }
        ["plugins", ..] => ("plugins", "use the built-in volume, network and log drivers"),
        ["containers", _, "checkpoints", ..] => {
            ("checkpoints", "use `docker commit` to save a container's files")
        }
        ["containers", _, "attach", "ws"] => {
            ("attaching over a WebSocket", "use POST /containers/{id}/attach")
        }
        _ => {
            let message = format!("page not found: {method} {}", uri.path());
            return ApiError::new(StatusCode::NOT_FOUND, message);
        }
    };
    ApiError::unsupported(feature, alternative)
}
