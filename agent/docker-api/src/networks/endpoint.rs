//! Connects existing containers to networks, and disconnects them.

use axum::extract::{Path, State};
use http::StatusCode;
use serde::Deserialize;
use shoal_docker::mapping::container::network::Endpoint;
use shoal_proto::v1::{ConnectNetworkRequest, DisconnectNetworkRequest, Network};
use tonic::Code;

use crate::Api;
use crate::error::{ApiError, Result};
use crate::response::Json;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ConnectRequest {
    container: String,
    endpoint_config: Endpoint,
}

/// Resolves an ID, because containers refer to networks by name. A worker can join a cluster
/// network that it does not know yet, so other text is returned unchanged.
async fn name_of(api: &Api, text: &str) -> Result<String> {
    Ok(Network::find(&api.client.node_networks().await?, text)
        .map_or(text, Network::name)
        .to_owned())
}

pub(super) async fn connect(
    State(mut api): State<Api>,
    Path(network): Path<String>,
    Json(body): Json<ConnectRequest>,
) -> Result<()> {
    let name = name_of(&api, &network).await?;
    let request = ConnectNetworkRequest {
        container: body.container,
        network: Some(body.endpoint_config.into_proto(name)?),
    };
    match api.client.containers.connect_network(request).await {
        Err(status) if status.code() == Code::FailedPrecondition => {
            Err(ApiError::new(StatusCode::FORBIDDEN, status.message()))
        }
        connected => Ok(connected.map(drop)?),
    }
}

/// `Force` makes no difference, because no endpoint outlives its container.
pub(super) async fn disconnect(
    State(mut api): State<Api>,
    Path(network): Path<String>,
    Json(body): Json<ConnectRequest>,
) -> Result<()> {
    let request = DisconnectNetworkRequest {
        container: body.container,
        network: name_of(&api, &network).await?,
    };
    api.client.containers.disconnect_network(request).await?;
    Ok(())
}
