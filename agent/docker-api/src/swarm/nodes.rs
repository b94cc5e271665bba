//! Node endpoints.

use axum::extract::{Path, State};
use serde::Deserialize;
use serde_json::Value;
use shoal_docker::api_json;
use shoal_docker::filter::{Filter, has_label, passes_filters};
use shoal_proto::StatusExt as _;
use shoal_proto::v1::{
    ErrorReason, GetClusterRequest, GetNodeRequest, ListNodesRequest, Node, NodeAvailability,
    NodeRole, RemoveNodeRequest, UpdateNodeRequest,
};

use super::{Labels, choice, current_version, removed_labels, update_error};
use crate::Api;
use crate::error::{ApiError, Result};
use crate::request::Query;
use crate::response::Json;

const FILTERS: [&str; 6] = ["id", "name", "label", "node.label", "membership", "role"];
const ROLES: [(&str, NodeRole); 2] = [("worker", NodeRole::Worker), ("manager", NodeRole::Manager)];
const AVAILABILITIES: [(&str, NodeAvailability); 3] = [
    ("active", NodeAvailability::Active),
    ("pause", NodeAvailability::Pause),
    ("drain", NodeAvailability::Drain),
];

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct NodeSpec {
    name: String,
    labels: Labels,
    role: String,
    availability: String,
}

pub(super) async fn list(State(mut api): State<Api>, query: Query) -> Result<Json<Value>> {
    let filters = query.filters(&FILTERS)?;
    let labels = filters
        .iter()
        .filter(|filter| filter.key == "node.label")
        .map(|filter| filter.value.clone());
    let request = ListNodesRequest { labels: labels.collect(), ..Default::default() };
    let mut nodes = api.client.list(request).await?;
    nodes.retain(|node| passes_filters(&filters, |filter| matches(node, filter)));
    let root = root_pem(&mut api).await?;
    Ok(Json(nodes.iter().map(|node| api_json::node(node, &root)).collect()))
}

async fn root_pem(api: &mut Api) -> Result<String> {
    Ok(api.client.control.get_cluster(GetClusterRequest {}).await?.into_inner().root_pem)
}

fn matches(node: &Node, Filter { key, value }: &Filter) -> bool {
    let Some(spec) = &node.spec else { return false };
    match *key {
        "id" => node.id.starts_with(value),
        "name" => spec.name.starts_with(value),
        "label" => node.description.as_ref().is_some_and(|host| has_label(&host.labels, value)),
        "role" => spec.role().to_string() == *value,
        "membership" => value == "accepted",
        // The manager has already applied `node.label`.
        _ => true,
    }
}

pub(super) async fn find(api: &mut Api, node: String) -> Result<Node> {
    let response = api.client.control.get_node(GetNodeRequest { node }).await?;
    Ok(response.into_inner().node.unwrap_or_default())
}

pub(super) async fn inspect(
    State(mut api): State<Api>,
    Path(id): Path<String>,
) -> Result<Json<Value>> {
    let node = find(&mut api, id).await?;
    Ok(Json(api_json::node(&node, &root_pem(&mut api).await?)))
}

pub(super) async fn update(
    State(mut api): State<Api>,
    Path(id): Path<String>,
    query: Query,
    Json(new): Json<NodeSpec>,
) -> Result<()> {
    let node = find(&mut api, id).await?;
    let old = node.spec.unwrap_or_default();
    if new.role.is_empty() || new.availability.is_empty() {
        return Err(ApiError::bad_request("invalid node spec: Role and Availability are required"));
    }
    if !new.name.is_empty() && new.name != old.name {
        return Err(ApiError::unsupported("renaming a node", "add a label instead"));
    }

    let role = choice("Role", &new.role, &ROLES)?.into();
    let availability = choice("Availability", &new.availability, &AVAILABILITIES)?.into();
    let request = UpdateNodeRequest {
        node: node.id,
        version: current_version(&query, node.meta)?,
        role: Some(role).filter(|role| *role != old.role),
        availability: Some(availability).filter(|new| *new != old.availability),
        remove_labels: removed_labels(old.labels, &new.labels),
        add_labels: new.labels,
        accept_impact: false,
        remove_stand_ins: Vec::new(),
    };

    let Err(status) = api.client.control.update_node(request).await else { return Ok(()) };
    Err(match status.error_info().unwrap_or_default().reason {
        ErrorReason::DataAtRisk => {
            ApiError::conflict(format!("{} (`ctl node drain --force`)", status.message()))
        }
        _ => update_error(status),
    })
}

pub(super) async fn remove(
    State(mut api): State<Api>,
    Path(node): Path<String>,
    query: Query,
) -> Result<()> {
    let request = RemoveNodeRequest { node, force: query.flag("force"), accept_impact: false };
    api.client.control.remove_node(request).await?;
    Ok(())
}
