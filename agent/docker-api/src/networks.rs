//! Lists, inspects and removes networks.
//!
//! The `overlay` driver stands for cluster networks, and the other drivers for local networks of
//! this node. As in Docker, a worker sees only the cluster networks that it uses.

mod create;
mod endpoint;

use axum::Router;
use axum::extract::{Path, State};
use axum::routing::{get, post};
use http::StatusCode;
use serde_json::{Value, json};
use shoal_docker::api_json;
use shoal_docker::filter::network as filter;
use shoal_proto::StatusExt as _;
use shoal_proto::api::time::system_time;
use shoal_proto::spec::label::matches_labels;
use shoal_proto::v1::{
    ErrorReason, GetNetworkRequest, GetNetworkResponse, ListNetworksRequest, Network,
    PruneNetworksRequest,
};
use tonic::Code;

use crate::Api;
use crate::error::{ApiError, Result};
use crate::request::{Query, filter_values, until_filter};
use crate::response::Json;

pub(crate) fn routes() -> Router<Api> {
    Router::new()
        .route("/networks", get(list))
        .route("/networks/", get(list))
        .route("/networks/create", post(create::create))
        .route("/networks/prune", post(prune))
        .route("/networks/{id}", get(inspect).delete(remove))
        .route("/networks/{id}/connect", post(endpoint::connect))
        .route("/networks/{id}/disconnect", post(endpoint::disconnect))
}

fn view_without_containers(network: Option<Network>) -> Value {
    api_json::network(GetNetworkResponse { network, allocated: Vec::new() })
}

async fn list(State(api): State<Api>, query: Query) -> Result<Json<Vec<Value>>> {
    let filters = query.filters_with(filter::parse)?;
    let mut networks = api.client.node_networks().await?;
    // Workers and managers without a leader list what the node knows.
    if let Ok(of_cluster) = api.client.list(ListNetworksRequest::default()).await {
        networks.retain(Network::is_local);
        networks.extend(of_cluster);
    }
    networks.retain(filter::matcher(&filters)?);
    if let Some(is_dangling) = filter::dangling(&filters) {
        networks = api.client.networks_by_use(networks, !is_dangling).await?;
    }
    Ok(Json(networks.into_iter().map(Some).map(view_without_containers).collect()))
}

async fn inspect(
    State(mut api): State<Api>,
    Path(name): Path<String>,
    query: Query,
) -> Result<Json<Value>> {
    let in_scope = |network: &Option<Network>| {
        let scope =
            network.as_ref().and_then(|network| network.spec.as_ref()).map(|spec| spec.scope());
        // `docker service create --network host` looks the network up in the swarm scope.
        matches!(&*name, "host" | "none")
            || query.get("scope").is_none_or(|wanted| scope == Some(wanted))
    };

    let request = GetNetworkRequest { network: name.clone() };
    match api.client.containers.get_node_network(request.clone()).await {
        Ok(found) if in_scope(&found.get_ref().network) => {
            return Ok(Json(api_json::network(found.into_inner())));
        }
        Err(status) if status.code() != Code::NotFound => return Err(status.into()),
        // The node has no such network in the requested scope, but the cluster may.
        _ => {}
    }

    match api.client.control.get_network(request).await {
        Ok(found) if in_scope(&found.get_ref().network) => {
            Ok(Json(view_without_containers(found.into_inner().network)))
        }
        Err(status) if status.reason() != ErrorReason::NotManager => Err(status.into()),
        _ => Err(ApiError::not_found("network", &name)),
    }
}

async fn remove(State(api): State<Api>, Path(name): Path<String>) -> Result<StatusCode> {
    let network = api.client.inspect_network(&name).await?.network.unwrap_or_default();
    if network.is_builtin() {
        let message = format!("{} is a pre-defined network and cannot be removed", network.name());
        return Err(ApiError::new(StatusCode::FORBIDDEN, message));
    }
    match api.client.remove_network(network.id).await {
        Ok(_) => Ok(StatusCode::NO_CONTENT),
        Err(status) if status.reason() == ErrorReason::InUse => {
            Err(ApiError::new(StatusCode::FORBIDDEN, status.message()))
        }
        Err(status) => Err(status.into()),
    }
}

async fn prune(State(mut api): State<Api>, query: Query) -> Result<Json<Value>> {
    let filters = query.filters(&["until", "label", "label!"])?;
    let request = PruneNetworksRequest {
        until: until_filter(&filters)?,
        labels: filter_values(&filters, "label"),
        without_labels: filter_values(&filters, "label!"),
    };
    let mut removed = match api.client.control.prune_networks(request.clone()).await {
        Err(status) if status.reason() == ErrorReason::NotManager => Vec::new(),
        pruned => pruned?.into_inner().names,
    };

    let mut networks = api.client.node_networks().await?;
    networks.retain(|network| {
        network.is_local() && !network.is_builtin() && is_selected(&request, network)
    });
    for network in networks {
        match api.client.remove_network(network.id).await {
            Err(status)
                if matches!(status.reason(), ErrorReason::InUse | ErrorReason::NotFound) => {}
            name => removed.push(name?),
        }
    }
    Ok(Json(json!({ "NetworksDeleted": api_json::null_if_empty(removed) })))
}

fn is_selected(request: &PruneNetworksRequest, network: &Network) -> bool {
    let created = network.meta.and_then(|meta| meta.created_at).unwrap_or_default();
    request.until.is_none_or(|until| system_time(&created) < system_time(&until))
        && network
            .spec
            .iter()
            .all(|spec| matches_labels(&spec.labels, &request.labels, &request.without_labels))
}
