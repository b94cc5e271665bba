//! The networks of this node: the built-in ones, its local networks, and the cluster networks that
//! the managers have sent to it.

use std::time::Duration;

use shoal_proto::v1::{self, AllocatedAddress, Network, NetworkSpec};

use super::inspect::{self, strip_prefix_len};
use super::{ContainerOps, OpError};
use crate::node::LeaderError;

/// How long to wait until a change that the managers have committed has reached this node.
const ASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(5);

impl ContainerOps {
    /// Returns the networks in the order in which their names take precedence.
    pub(crate) fn node_networks(&self) -> Vec<Network> {
        let builtin = |name: &str| {
            let node_id = self.node().id.to_string();
            let spec = NetworkSpec { name: name.to_owned(), node_id, ..NetworkSpec::default() };
            Network { id: name.to_owned(), spec: Some(spec), ..Network::default() }
        };
        let bridge = self.node().fabric.network();
        let bridge = Network {
            id: bridge.id.clone(),
            subnet: bridge.subnet.to_string(),
            gateway: bridge.gateway.to_string(),
            ..builtin("bridge")
        };
        let mut all = vec![bridge, builtin("host"), builtin("none")];
        all.extend(self.node().cluster.borrow().network_objects.iter().cloned());
        all.sort_by_key(|network| !network.is_local());
        all
    }

    pub(crate) fn get_node_network(
        &self,
        request: v1::GetNetworkRequest,
    ) -> Result<v1::GetNetworkResponse, OpError> {
        let network = self.find_network(request.network)?;
        Ok(v1::GetNetworkResponse { allocated: self.running_on(&network), network: Some(network) })
    }

    pub(crate) async fn create_node_network(
        &self,
        request: v1::CreateNodeNetworkRequest,
    ) -> Result<v1::CreateNodeNetworkResponse, OpError> {
        let _creation = self.network_creation.lock().await;
        let name = request.spec.as_ref().map(|spec| spec.name.clone()).unwrap_or_default();
        let request = &v1::CreateLocalNetworkRequest { spec: request.spec };

        let leader = &self.node().leader_client;
        let created = leader
            .call(|mut client| async move { client.create_local_network(request.clone()).await });
        let id = match created.await {
            Ok(created) => created.id,
            Err(LeaderError::Conflict(_)) => return Err(OpError::NetworkExists(name)),
            // Clients such as kind retry with another subnet on this phrase.
            Err(LeaderError::Invalid(message))
                if request.spec.iter().any(|spec| self.overlaps(spec)) =>
            {
                let phrase = "Pool overlaps with other one on this address space";
                return Err(OpError::Invalid(format!("{phrase}: {message}")));
            }
            Err(LeaderError::Invalid(message)) => return Err(OpError::Invalid(message)),
            Err(error) => {
                return Err(OpError::Failed(format!("cannot create network {name}: {error}")));
            }
        };

        self.await_network(&id, true).await;
        self.node().events.add(
            "network",
            "create",
            (&id, &name),
            [("type".into(), "bridge".into())],
        );
        Ok(v1::CreateNodeNetworkResponse { id })
    }

    pub(crate) async fn remove_node_network(
        &self,
        request: v1::RemoveNodeNetworkRequest,
    ) -> Result<v1::RemoveNodeNetworkResponse, OpError> {
        let network = self.find_network(request.network)?;
        let name = network.name().to_owned();
        if !network.is_local() || network.is_builtin() {
            return Err(OpError::NetworkNotFound(name));
        }
        let users: Vec<String> =
            self.running_on(&network).into_iter().map(|user| user.name).collect();
        if !users.is_empty() {
            return Err(OpError::NetworkInUse { name, users });
        }

        let request = &v1::RemoveLocalNetworkRequest { id: network.id.clone() };
        let removed = self
            .node()
            .leader_client
            .call(|mut client| async move { client.remove_local_network(request.clone()).await });
        removed
            .await
            .map_err(|error| OpError::Failed(format!("cannot remove network {name}: {error}")))?;

        self.await_network(&network.id, false).await;
        self.node().events.add(
            "network",
            "destroy",
            (&network.id, &name),
            [("type".into(), "bridge".into())],
        );
        Ok(v1::RemoveNodeNetworkResponse {})
    }

    /// Returns whether a requested subnet overlaps a network of this node.
    fn overlaps(&self, spec: &NetworkSpec) -> bool {
        let parse = |text: &String| text.parse::<ipnet::IpNet>().ok();
        let wanted = [&spec.subnet, &spec.subnet6].map(parse);
        let networks = self.node_networks();
        let mut used = networks
            .iter()
            .flat_map(|network| [&network.subnet, &network.subnet6])
            .filter_map(parse);
        used.any(|used| {
            wanted.iter().flatten().any(|subnet| subnet.contains(&used) || used.contains(subnet))
        })
    }

    fn find_network(&self, name: String) -> Result<Network, OpError> {
        Network::find(&self.node_networks(), &name).cloned().ok_or(OpError::NetworkNotFound(name))
    }

    /// Returns this node's running containers on the network.
    fn running_on(&self, network: &Network) -> Vec<AllocatedAddress> {
        let running = inspect::list(&self.standalone, false).into_iter();
        let attached = running.filter_map(|container| {
            let endpoint =
                container.endpoints.iter().find(|endpoint| endpoint.network_id == network.id)?;
            Some(AllocatedAddress {
                address: strip_prefix_len(&endpoint.address),
                address6: strip_prefix_len(&endpoint.address6),
                mac_address: endpoint.mac_address.clone(),
                holder: format!("container {}", container.name),
                id: container.id,
                name: if container.compose_name.is_empty() {
                    container.name
                } else {
                    container.compose_name
                },
            })
        });
        attached.collect()
    }

    /// Waits until the network has appeared or disappeared, so that the client reads its own write.
    async fn await_network(&self, id: &str, exists: bool) {
        let mut cluster = self.node().cluster.subscribe();
        let applied = cluster.wait_for(|cluster| cluster.networks.contains_key(id) == exists);
        // The change is committed even if its assignment is late.
        let _ = tokio::time::timeout(ASSIGNMENT_TIMEOUT, applied).await;
    }
}
