//! Waits for a container to exit.

use axum::extract::{Path, State};
use axum::response::Response;
use futures_util::StreamExt as _;
use serde_json::json;
use shoal_proto::v1::WaitContainerRequest;

use crate::Api;
use crate::error::{ApiError, Result};
use crate::request::Query;
use crate::response::json_lines;

/// Sends the headers as soon as no exit can be missed. Clients then start the container.
pub(super) async fn wait(
    State(mut api): State<Api>,
    Path(container): Path<String>,
    query: Query,
) -> Result<Response> {
    let (next, removed) = match query.get("condition") {
        None | Some("not-running") => (false, false),
        Some("next-exit") => (true, false),
        Some("removed") => (false, true),
        Some(other) => {
            return Err(ApiError::bad_request(format!(
                "invalid condition {other:?}; valid values: not-running, next-exit, removed"
            )));
        }
    };
    let request = WaitContainerRequest { container, next, removed, resumed: false };
    let exits = api.client.containers.wait_container(request).await?.into_inner();
    Ok(json_lines(exits.map(|exit| {
        Ok(match exit {
            Ok(exit) => json!({ "StatusCode": exit.exit_code }),
            Err(status) => json!({ "StatusCode": -1, "Error": { "Message": status.message() } }),
        })
    })))
}
