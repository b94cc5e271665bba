//! Implements `POST /containers/create`.

use axum::extract::State;
use http::StatusCode;
use serde_json::{Value, json};
use shoal_docker::mapping::container::CreateRequest;
use shoal_proto::v1::{CreateContainerRequest, ErrorReason, InspectContainerRequest};
use shoal_proto::{StatusExt as _, docker_id};
use tonic::{Code, Status};

use crate::Api;
use crate::error::{ApiError, Result};
use crate::images::{image_error, parse_platform};
use crate::request::{Document, Query};
use crate::response::Json;

pub(super) async fn create(
    State(mut api): State<Api>,
    query: Query,
    body: Document,
) -> Result<(StatusCode, Json<Value>)> {
    let mut request = CreateRequest::parse(&body.0)?;
    let image = request.image().to_owned();
    let mut warnings = request.warnings();

    if request.needs_image_command() {
        let image_config = api.client.image_config(image.clone()).await.unwrap_or_default();
        request.use_image_command(&image_config);
    }

    // Look up the other containers that the request refers to.
    for reference in request.take_references() {
        let inspect =
            InspectContainerRequest { container: reference.container.clone(), sizes: false };
        let response = api.client.containers.inspect_container(inspect).await;
        let container = response.map_err(|status| create_error(status, ""))?.into_inner();
        request.resolve(reference, container);
    }

    let networks = api.client.node_networks().await?;
    let native_request = CreateContainerRequest {
        config: Some(request.into_config(query.string("name"), &networks)?),
        pull: "never".to_owned(),
        platform: parse_platform(&query)?,
        registry_auth: None,
        payloads: Vec::new(),
    };
    let response = api.client.containers.create_container(native_request).await;
    let created = response.map_err(|status| create_error(status, &image))?.into_inner();

    warnings.extend(created.warnings);
    Ok((StatusCode::CREATED, Json(json!({ "Id": docker_id(&created.id), "Warnings": warnings }))))
}

/// Reserves status 404 for a missing image, because clients react to it with a pull.
fn create_error(status: Status, image: &str) -> ApiError {
    match status.error_info() {
        Some(info) if info.kind == "image" => image_error(status, image),
        _ if status.code() == Code::NotFound || status.reason() == ErrorReason::NotFound => {
            ApiError::bad_request(ApiError::from(status))
        }
        _ => status.into(),
    }
}
