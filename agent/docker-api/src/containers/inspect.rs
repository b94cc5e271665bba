//! Lists and inspects containers.

use std::time::SystemTime;

use axum::extract::{Path, State};
use serde_json::Value;
use shoal_docker::api_json;
use shoal_docker::filter::{ancestor, container as filter};
use shoal_docker::status::{docker_name, is_up};
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{InspectContainerRequest, ListContainersRequest};

use crate::Api;
use crate::error::{ApiError, Result};
use crate::request::Query;
use crate::response::Json;

pub(super) async fn list(State(mut api): State<Api>, query: Query) -> Result<Json<Vec<Value>>> {
    let mut filters = query.filters_with(filter::parse)?;
    for key in ["before", "since"] {
        filters.extend(
            query.get(key).map(|name| filter::parse(&format!("{key}={name}"))).transpose()?,
        );
    }

    let limit = query.parse::<i64>("limit")?.and_then(|limit| usize::try_from(limit).ok());
    let limit = limit.filter(|limit| *limit > 0);
    let all = query.flag("all") || limit.is_some() || filter::implies_all(&filters);
    // `before` and `since` may name a stopped container.
    let needs_all = all || filters.iter().any(|filter| matches!(filter.key, "before" | "since"));

    let request =
        ListContainersRequest { all: needs_all, sizes: query.flag("size"), node: String::new() };
    let mut containers =
        api.client.containers.list_containers(request).await?.into_inner().containers;
    let built =
        ancestor::find_descendants(&filters, &containers, |image| api.client.image_config(image))
            .await;
    filter::retain_matching(&filters, &built, &mut containers)?;

    let now = timestamp(SystemTime::now());
    let shown = containers
        .iter()
        .filter(|container| all || is_up(container))
        .take(limit.unwrap_or(usize::MAX));
    Ok(Json(shown.map(|container| api_json::container_summary(container, &now)).collect()))
}

pub(super) async fn inspect(
    State(mut api): State<Api>,
    Path(name): Path<String>,
    query: Query,
) -> Result<Json<Value>> {
    let request = InspectContainerRequest { container: name.clone(), sizes: query.flag("size") };
    let mut found = api.client.containers.inspect_container(request).await?.into_inner();
    let (Some(summary), Some(config)) = (&found.summary, &mut found.config) else {
        return Err(ApiError::not_found("container", &name));
    };
    config.name = docker_name(summary).to_owned();
    Ok(Json(api_json::container(&found)))
}
