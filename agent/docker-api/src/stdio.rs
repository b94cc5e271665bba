//! Endpoints for a container's processes: attach, exec, resize and wait.

mod attach;
mod exec;
mod relay;
mod wait;

use axum::Router;
use axum::routing::{get, post};
use shoal_proto::v1::TerminalSize;

use crate::Api;
use crate::error::{ApiError, Result};
use crate::request::Query;

pub(crate) fn routes() -> Router<Api> {
    Router::new()
        .route("/containers/{id}/attach", post(attach::attach))
        .route("/containers/{id}/resize", post(attach::resize))
        .route("/containers/{id}/wait", post(wait::wait))
        .route("/containers/{id}/exec", post(exec::create))
        .route("/exec/{id}/start", post(exec::start))
        .route("/exec/{id}/json", get(exec::inspect))
        .route("/exec/{id}/resize", post(exec::resize))
}

fn terminal_size(query: &Query) -> Result<TerminalSize> {
    match (query.parse("w")?, query.parse("h")?) {
        (Some(columns), Some(rows)) => Ok(TerminalSize { columns, rows }),
        _ => Err(ApiError::bad_request("the parameters \"w\" and \"h\" are required")),
    }
}

fn detach_keys(text: &str) -> Result<Vec<u8>> {
    shoal_docker::detach_keys::parse(text)
        .map_err(|error| ApiError::bad_request(format!("invalid detach keys: {error}")))
}
