//! `POST /commit`: creates an image from a container.

use std::collections::BTreeMap;

use axum::extract::State;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use shoal_proto::v1::CommitContainerRequest;

use super::{changes, with_tag};
use crate::Api;
use crate::error::{ApiError, Result};
use crate::request::Query;
use crate::response::Json;

/// The fields of Docker's container config that an image can store.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ImageConfig {
    user: String,
    working_dir: String,
    stop_signal: String,
    env: Option<Vec<String>>,
    cmd: Option<Vec<String>>,
    entrypoint: Option<Vec<String>>,
    shell: Option<Vec<String>>,
    on_build: Option<Vec<String>>,
    labels: BTreeMap<String, String>,
    exposed_ports: BTreeMap<String, BTreeMap<String, Value>>,
    volumes: BTreeMap<String, BTreeMap<String, Value>>,
    healthcheck: BTreeMap<String, Value>,
}

pub(super) async fn commit(
    State(mut api): State<Api>,
    query: Query,
    Json(config): Json<ImageConfig>,
) -> Result<(StatusCode, Json<Value>)> {
    let request = CommitContainerRequest {
        container: query.string("container"),
        reference: with_tag(&query.string("repo"), &query),
        author: query.string("author"),
        comment: query.string("comment"),
        changes: changes(&query),
        no_pause: !query.flag_or("pause", true),
        config: serde_json::to_string(&config).map_err(ApiError::internal)?,
    };
    let id = api.client.containers.commit_container(request).await?.into_inner().id;
    Ok((StatusCode::CREATED, Json(json!({ "Id": id }))))
}
