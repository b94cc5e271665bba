//! Creates, lists, inspects and controls the containers of this node.

mod create;
mod inspect;
mod lifecycle;

use axum::Router;
use axum::routing::{delete, get, post};

use crate::Api;

pub(crate) fn routes() -> Router<Api> {
    Router::new()
        .route("/containers/create", post(create::create))
        .route("/containers/json", get(inspect::list))
        .route("/containers/prune", post(lifecycle::prune))
        .route("/containers/{id}", delete(lifecycle::remove))
        .route("/containers/{id}/json", get(inspect::inspect))
        .route("/containers/{id}/kill", post(lifecycle::kill))
        .route("/containers/{id}/pause", post(lifecycle::pause))
        .route("/containers/{id}/rename", post(lifecycle::rename))
        .route("/containers/{id}/restart", post(lifecycle::restart))
        .route("/containers/{id}/start", post(lifecycle::start))
        .route("/containers/{id}/stop", post(lifecycle::stop))
        .route("/containers/{id}/unpause", post(lifecycle::unpause))
        .route("/containers/{id}/update", post(lifecycle::update))
}
