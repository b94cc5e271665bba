//! Combines the networks of the connected node with those of the cluster.

use shoal_proto::StatusExt as _;
use shoal_proto::v1::{
    ErrorReason, GetNetworkRequest, GetNetworkResponse, ListNodeNetworksRequest, Network,
    RemoveNetworkRequest, RemoveNodeNetworkRequest,
};
use tonic::{Code, Status};

use super::Client;

impl Client {
    /// Returns the node's built-in and local networks, and the cluster networks that it uses.
    ///
    /// # Errors
    /// Fails if the node cannot be reached.
    pub async fn node_networks(&self) -> Result<Vec<Network>, Status> {
        let listed = self.containers.clone().list_node_networks(ListNodeNetworksRequest {}).await?;
        Ok(listed.into_inner().networks)
    }

    /// Returns a local network of the node, or else a cluster network.
    ///
    /// # Errors
    /// Fails if there is no such network. A worker finds only the cluster networks that it uses.
    pub async fn inspect_network(&self, name: &str) -> Result<GetNetworkResponse, Status> {
        let request = GetNetworkRequest { network: name.to_owned() };
        let on_node = self.containers.clone().get_node_network(request.clone()).await;
        let on_node = on_node.map(tonic::Response::into_inner);
        if on_node.as_ref().is_ok_and(|found| found.network.iter().any(Network::is_local)) {
            return on_node;
        }
        match self.control.clone().get_network(request).await {
            Err(status) if status.reason() == ErrorReason::NotManager => on_node,
            found => Ok(found?.into_inner()),
        }
    }

    /// Removes a local network of the node, or else a cluster network, and returns its name.
    ///
    /// # Errors
    /// Fails if there is no such network or it is in use.
    pub async fn remove_network(&self, network: String) -> Result<String, Status> {
        let on_node = self.node_networks().await?;
        if let Some(local) = Network::find(&on_node, &network).filter(|found| found.is_local()) {
            self.containers
                .clone()
                .remove_node_network(RemoveNodeNetworkRequest { network })
                .await?;
            return Ok(local.name().to_owned());
        }
        let removed = self.control.clone().remove_network(RemoveNetworkRequest { network }).await?;
        Ok(removed.into_inner().name)
    }

    /// Returns those of `networks` that are in use, or those that are not.
    ///
    /// # Errors
    /// Fails if a network that still exists cannot be inspected.
    pub async fn networks_by_use(
        &self,
        networks: Vec<Network>,
        in_use: bool,
    ) -> Result<Vec<Network>, Status> {
        let mut selected = Vec::new();
        for network in networks {
            let found = match self.inspect_network(&network.id).await {
                Err(status) if status.code() == Code::NotFound => continue,
                found => found?,
            };
            if in_use == (network.is_builtin() || !found.allocated.is_empty()) {
                selected.push(network);
            }
        }
        Ok(selected)
    }
}
