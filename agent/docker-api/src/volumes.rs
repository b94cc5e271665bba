//! Manages the volumes of this node.
//!
//! A volume that a service needs counts as in use even while the service has no task, because
//! Docker's clients cannot ask for the confirmation that `ctl` requires.

use std::collections::BTreeMap;

use axum::extract::{Path, State};
use axum::routing::{get, post};
use axum::{Extension, Router};
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};
use shoal_docker::api_json;
use shoal_docker::filter::{Filter, parse_bool, volume as filter};
use shoal_docker::mapping::mount::{CSI_ALTERNATIVE, check_driver};
use shoal_proto::v1::{
    CreateVolumeRequest, ListVolumesRequest, PruneVolumesRequest, Volume, VolumeRequest,
};
use tonic::Code;

use crate::Api;
use crate::error::{ApiError, Result};
use crate::request::{Document, Query, filter_values};
use crate::response::Json;
use crate::version::ApiVersion;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct CreateRequest {
    name: String,
    driver: String,
    driver_opts: BTreeMap<String, String>,
    labels: BTreeMap<String, String>,
}

pub(crate) fn routes() -> Router<Api> {
    let update = || async { ApiError::unsupported("CSI volumes", CSI_ALTERNATIVE) };
    Router::new()
        .route("/volumes", get(list))
        .route("/volumes/create", post(create))
        .route("/volumes/prune", post(prune))
        .route("/volumes/{id}", get(inspect).put(update).delete(remove))
}

async fn list(State(mut api): State<Api>, query: Query) -> Result<Json<Value>> {
    let filters = query.filters_with(filter::parse)?;
    let volumes =
        api.client.volumes.list_volumes(ListVolumesRequest::default()).await?.into_inner().volumes;
    let matches = filter::matcher(&filters)?;
    let shown: Vec<Value> =
        volumes.iter().filter(|volume| matches(volume)).map(api_json::volume).collect();
    Ok(Json(json!({ "Volumes": shown, "Warnings": null })))
}

async fn create(State(mut api): State<Api>, body: Document) -> Result<(StatusCode, Json<Value>)> {
    body.refuse(&[("ClusterVolumeSpec", CSI_ALTERNATIVE)])?;
    let CreateRequest { name, driver, driver_opts: options, labels } = body.decode()?;
    check_driver(&driver)?;
    let created =
        api.client.volumes.create_volume(CreateVolumeRequest { name, labels, options }).await?;
    Ok((StatusCode::CREATED, Json(api_json::volume(created.get_ref()))))
}

/// Returns a volume. An invalid name is reported as missing, because `docker inspect` tries each
/// argument as every kind of object.
async fn find(api: &mut Api, name: &str) -> Result<Volume> {
    match api
        .client
        .volumes
        .inspect_volume(VolumeRequest { name: name.to_owned(), ..Default::default() })
        .await
    {
        Err(status) if status.code() == Code::InvalidArgument => {
            Err(ApiError::not_found("volume", name))
        }
        found => Ok(found?.into_inner()),
    }
}

async fn inspect(State(mut api): State<Api>, Path(name): Path<String>) -> Result<Json<Value>> {
    Ok(Json(api_json::volume(&find(&mut api, &name).await?)))
}

async fn remove(
    State(mut api): State<Api>,
    Path(name): Path<String>,
    query: Query,
) -> Result<StatusCode> {
    let volume = match find(&mut api, &name).await {
        Err(error) if error.status == StatusCode::NOT_FOUND && query.flag("force") => {
            return Ok(StatusCode::NO_CONTENT);
        }
        found => found?,
    };
    let users = [&volume.used_by[..], filter::dependents(&volume)].concat().join(", ");
    if !users.is_empty() {
        return Err(ApiError::conflict(format!("remove {name}: volume is in use - [{users}]")));
    }
    api.client.volumes.remove_volume(VolumeRequest { name, ..Default::default() }).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn prune(
    State(mut api): State<Api>,
    Extension(version): Extension<ApiVersion>,
    query: Query,
) -> Result<Json<Value>> {
    let filters = query.filters_with(|text| {
        let filter = Filter::parse(text, &["all", "label", "label!"])?;
        if filter.key == "all" { filter.boolean() } else { Ok(filter) }
    })?;
    let all = filter_values(&filters, "all").iter().any(|value| parse_bool(value) == Some(true));
    let request = PruneVolumesRequest {
        // Older clients have no `all` filter, and tell their users that named volumes are removed.
        all: all || version < ApiVersion(1, 42),
        labels: filter_values(&filters, "label"),
        without_labels: filter_values(&filters, "label!"),
        // A stale copy may be the last one that is left.
        stale: Some(false),
        ..PruneVolumesRequest::default()
    };

    let pruned = api.client.volumes.prune_volumes(request).await?.into_inner();
    for error in &pruned.errors {
        tracing::warn!(%error, "cannot prune a volume");
    }
    Ok(Json(json!({ "VolumesDeleted": pruned.removed, "SpaceReclaimed": pruned.freed_bytes })))
}
