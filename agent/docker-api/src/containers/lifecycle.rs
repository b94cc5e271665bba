//! Starts, stops, changes and removes containers.

use axum::extract::{Path, State};
use http::StatusCode;
use serde_json::{Value, json};
use shoal_docker::api_json::null_if_empty;
use shoal_docker::mapping::container::{grace_period, parse_update};
use shoal_proto::docker_id;
use shoal_proto::v1::{self, ContainerRequest, ContainerResponse, StopContainerRequest};
use tonic::{Response, Status};

use crate::Api;
use crate::error::{ApiError, Result};
use crate::request::{Document, Query, filter_values, until_filter};
use crate::response::Json;

fn status(response: Response<ContainerResponse>) -> StatusCode {
    match response.into_inner().unchanged {
        true => StatusCode::NOT_MODIFIED,
        false => StatusCode::NO_CONTENT,
    }
}

/// Spells system errors as Go does, because `docker run` derives its exit code from the message.
fn start_error(status: Status) -> ApiError {
    let mut error = ApiError::from(status);
    for phrase in [
        "No such file or directory",
        "Permission denied",
        "Is a directory",
        "Address already in use",
    ] {
        error.message = error.message.replace(phrase, &phrase.to_lowercase());
    }
    error
}

fn stop_request(container: String, query: &Query) -> Result<StopContainerRequest> {
    let grace = query.parse("t")?.map(grace_period);
    Ok(StopContainerRequest { container, grace, signal: query.string("signal") })
}

pub(super) async fn start(
    State(mut api): State<Api>,
    Path(container): Path<String>,
    query: Query,
    body: Document,
) -> Result<StatusCode> {
    if query.get("checkpoint").is_some() {
        return Err(ApiError::unsupported("checkpoints", "start the container without one"));
    }
    if body.0.as_object().is_some_and(|fields| !fields.is_empty()) {
        return Err(ApiError::bad_request(
            "starting a container with a non-empty request body is not allowed; send the HostConfig \
             when you create the container",
        ));
    }
    let started = api.client.containers.start_container(ContainerRequest { container }).await;
    started.map(status).map_err(start_error)
}

pub(super) async fn stop(
    State(mut api): State<Api>,
    Path(container): Path<String>,
    query: Query,
) -> Result<StatusCode> {
    Ok(status(api.client.containers.stop_container(stop_request(container, &query)?).await?))
}

pub(super) async fn restart(
    State(mut api): State<Api>,
    Path(container): Path<String>,
    query: Query,
) -> Result<StatusCode> {
    Ok(status(api.client.containers.restart_container(stop_request(container, &query)?).await?))
}

pub(super) async fn kill(
    State(mut api): State<Api>,
    Path(container): Path<String>,
    query: Query,
) -> Result<StatusCode> {
    let request = v1::KillContainerRequest { container, signal: query.string("signal"), exec: 0 };
    Ok(status(api.client.containers.kill_container(request).await?))
}

pub(super) async fn pause(
    State(mut api): State<Api>,
    Path(container): Path<String>,
) -> Result<StatusCode> {
    Ok(status(api.client.containers.pause_container(ContainerRequest { container }).await?))
}

pub(super) async fn unpause(
    State(mut api): State<Api>,
    Path(container): Path<String>,
) -> Result<StatusCode> {
    Ok(status(api.client.containers.unpause_container(ContainerRequest { container }).await?))
}

pub(super) async fn rename(
    State(mut api): State<Api>,
    Path(container): Path<String>,
    query: Query,
) -> Result<StatusCode> {
    let request = v1::RenameContainerRequest { container, name: query.string("name") };
    Ok(status(api.client.containers.rename_container(request).await?))
}

pub(super) async fn remove(
    State(mut api): State<Api>,
    Path(container): Path<String>,
    query: Query,
) -> Result<StatusCode> {
    if query.flag("link") {
        return Err(ApiError::unsupported(
            "removing links",
            "recreate the container without the link",
        ));
    }
    let request = v1::RemoveContainerRequest {
        container,
        force: query.flag("force"),
        volumes: query.flag("v"),
    };
    Ok(status(api.client.containers.remove_container(request).await?))
}

pub(super) async fn update(
    State(mut api): State<Api>,
    Path(container): Path<String>,
    body: Document,
) -> Result<Json<Value>> {
    let (request, mut warnings) = parse_update(container, &body.0)?;
    warnings.extend(api.client.containers.update_container(request).await?.into_inner().warnings);
    Ok(Json(json!({ "Warnings": null_if_empty(warnings) })))
}

pub(super) async fn prune(State(mut api): State<Api>, query: Query) -> Result<Json<Value>> {
    let filters = query.filters(&["until", "label", "label!"])?;
    let request = v1::PruneContainersRequest {
        until: until_filter(&filters)?,
        labels: filter_values(&filters, "label"),
        without_labels: filter_values(&filters, "label!"),
    };
    let pruned = api.client.containers.prune_containers(request).await?.into_inner();
    for error in &pruned.errors {
        tracing::warn!(%error, "cannot prune a container");
    }
    let removed: Vec<String> = pruned.removed.iter().map(|id| docker_id(id)).collect();
    let removed = null_if_empty(removed);
    Ok(Json(json!({ "ContainersDeleted": removed, "SpaceReclaimed": pruned.freed_bytes })))
}
