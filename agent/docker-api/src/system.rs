//! System endpoints: ping, version, info, events and disk usage.

mod disk_usage;
mod events;
mod info;

use axum::Router;
use axum::response::IntoResponse;
use axum::routing::get;
use serde_json::json;

use crate::Api;
use crate::response::Json;

pub(crate) fn routes() -> Router<Api> {
    Router::new()
        .route("/_ping", get(ping))
        .route("/version", get(info::version))
        .route("/info", get(info::info))
        .route("/events", get(events::events))
        .route("/system/df", get(disk_usage::disk_usage))
        .route("/plugins", get(|| async { Json(json!([])) }))
}

async fn ping() -> impl IntoResponse {
    // Version 2 makes BuildKit's protocol the default of clients.
    (
        [
            ("builder-version", "2"),
            ("cache-control", "no-cache, no-store, must-revalidate"),
            ("pragma", "no-cache"),
        ],
        "OK",
    )
}
