//! Lists and inspects services. As in Docker, a removed service is gone while its tasks still stop.

use axum::extract::{Path, State};
use serde_json::{Value, json};
use shoal_docker::api_json;
use shoal_docker::filter::{Filter, has_label, passes_filters};
use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{GetServiceRequest, ListServicesRequest, Service, UpdateState};

use crate::Api;
use crate::error::{ApiError, Result};
use crate::request::Query;
use crate::response::Json;

pub(super) async fn list(State(api): State<Api>, query: Query) -> Result<Json<Value>> {
    let filters = query.filters(&["id", "name", "label", "mode", "runtime"])?;
    let summaries = api.client.list(ListServicesRequest::default()).await?;
    let services = summaries.into_iter().filter_map(|summary| {
        let service = summary.service.filter(|service| {
            !service.removing && passes_filters(&filters, |filter| matches(service, filter))
        })?;
        let with_defaults = false;
        let mut service = view(service, with_defaults);
        if let Some(counts) = summary.counts
            && query.flag("status")
        {
            service["ServiceStatus"] = json!({
                "RunningTasks": counts.running,
                "DesiredTasks": counts.desired,
                "CompletedTasks": counts.completed,
            });
        }
        Some(service)
    });
    Ok(Json(services.collect()))
}

fn matches(service: &Service, Filter { key, value }: &Filter) -> bool {
    let Some(spec) = &service.spec else { return false };
    match *key {
        "id" => service.id.starts_with(value),
        "name" => spec.name.starts_with(value),
        "label" => has_label(&spec.labels, value),
        "runtime" => value == "container",
        // The only remaining filter is `mode`.
        _ => match spec.mode.and_then(|mode| mode.mode) {
            Some(Mode::Replicated(_)) | None => value == "replicated",
            Some(Mode::Global(_)) => value == "global",
            Some(Mode::ReplicatedJob(_)) => value == "replicated-job",
            Some(Mode::GlobalJob(_)) => value == "global-job",
        },
    }
}

pub(super) async fn inspect(
    State(mut api): State<Api>,
    Path(id): Path<String>,
    query: Query,
) -> Result<Json<Value>> {
    Ok(Json(view(find(&mut api, &id).await?, query.flag("insertDefaults"))))
}

/// Finds a service by name, ID or unique ID prefix.
pub(super) async fn find(api: &mut Api, name: &str) -> Result<Service> {
    let service = Some(find_any(api, name).await?).filter(|service| !service.removing);
    service.ok_or_else(|| ApiError::not_found("service", name))
}

/// Finds a service even if it is being removed.
pub(super) async fn find_any(api: &mut Api, name: &str) -> Result<Service> {
    let request = GetServiceRequest { service: name.to_owned() };
    Ok(api.client.control.get_service(request).await?.into_inner().service.unwrap_or_default())
}

fn view(mut service: Service, with_defaults: bool) -> Value {
    // Docker clears the status on every change. The CLI stops waiting when it sees "completed".
    let changed_at = service.meta.and_then(|meta| meta.updated_at);
    service.update.take_if(|update| {
        matches!(update.state(), UpdateState::Completed | UpdateState::RolledBack)
            && update.ended_at != changed_at
    });
    // Service discovery reaches a single-container service at its stable address.
    service.vips.iter_mut().for_each(|vip| vip.stable = false);
    api_json::service(&service, with_defaults)
}
