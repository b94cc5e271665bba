//! The server side of the web dashboard: its files, its login, and a gateway from the browser to the
//! gRPC API. Managers serve it on the API port, and `ctl dashboard` serves it on loopback.
//!
//! The gateway only translates. The API behind it authorizes every call, so this crate may depend
//! on `proto` and `rpc` only. The browser application is in `web/`, and its bundle in `dist/`.

mod assets;
mod download;
mod gateway;
mod login;
mod login_links;
mod origin;
mod session;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::DefaultBodyLimit;
use axum::routing::{get, post};
use axum::{Router, middleware};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use shoal_rpc::client::Transport;
use tokio::net::TcpListener;

pub use self::login::TokenSessions;
pub use self::login_links::LoginLinks;

const MAX_LOGIN_BYTES: usize = 16 << 10;
/// Delay after a failed `accept`, which usually means that no file descriptor is free.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// How users log in.
#[derive(Clone)]
pub enum Access {
    /// As a token or user of the cluster, over HTTPS. Each call carries the token of the session.
    Token(Arc<dyn TokenSessions>),
    /// With a one-time link, over HTTP on loopback. Calls have the permissions of the transport.
    Link(LoginLinks),
}

#[derive(Clone)]
struct Dashboard {
    api: Transport,
    access: Access,
}

/// Returns the dashboard's HTTP service. Calls to `api` keep the extensions of the HTTP request.
pub fn router(api: Transport, access: Access) -> Router {
    Router::new()
        .route("/api/login", get(login::describe).post(login::log_in))
        .route("/api/login-link", post(login::preview_link))
        .route("/api/login-oidc", post(login::start_oidc))
        .route("/api/login-renew", post(login::renew_cookie))
        .route("/api/logout", post(login::log_out))
        .route(
            "/api/download",
            post(download::serve).layer(DefaultBodyLimit::max(download::MAX_FORM_BYTES)),
        )
        .route("/api/{service}/{method}", post(gateway::grpc_web).get(gateway::websocket))
        .fallback_service(get(assets::serve))
        .layer(DefaultBodyLimit::max(MAX_LOGIN_BYTES))
        .layer(middleware::from_fn_with_state(access.clone(), origin::protect))
        .with_state(Dashboard { api, access })
}

/// Serves the dashboard over plain HTTP on a loopback listener, until the future is dropped.
pub async fn serve_loopback(
    listener: TcpListener,
    api: Transport,
    links: LoginLinks,
) -> Infallible {
    let service = TowerToHyperService::new(router(api, Access::Link(links)));
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await;
            continue;
        };
        // Without this option, the terminal is only slower.
        let _ = stream.set_nodelay(true);
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .serve_connection(TokioIo::new(stream), service.clone());
        tokio::spawn(connection.with_upgrades());
    }
}
