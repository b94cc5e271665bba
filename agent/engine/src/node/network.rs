//! Combines the cluster networks assigned by the managers with the node-local network for
//! standalone containers, and applies them together.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use ipnet::{IpNet, Ipv4Net};
use shoal_lock::RwLock;
use shoal_network::{ApplyReport, Desired, Engine, Network, NetworkError, Outbound};
use shoal_spawn::sync::Mutex;
use tokio::sync::watch;

/// Name of the node-local network.
const NAME: &str = "bridge";
/// Candidate subnets for the node-local network. The first that overlaps no host route is used. All
/// are outside the cluster's pool (10.208.0.0/12).
const SUBNETS: [Ipv4Net; 4] = [
    Ipv4Net::new_assert(Ipv4Addr::new(10, 207, 0, 0), 16),
    Ipv4Net::new_assert(Ipv4Addr::new(10, 206, 0, 0), 16),
    Ipv4Net::new_assert(Ipv4Addr::new(172, 29, 0, 0), 16),
    Ipv4Net::new_assert(Ipv4Addr::new(192, 168, 192, 0), 20),
];

/// Desired state of the node-local network.
#[derive(Debug, Clone, Default)]
pub(crate) struct LocalNetwork {
    pub(crate) containers: Vec<shoal_network::Container>,
    pub(crate) services: Vec<shoal_network::Service>,
    /// The rule for each standalone container's outbound connections, by ID.
    pub(crate) outbound: Vec<(String, OutboundRule)>,
    /// See [`Desired::container_ports`].
    pub(crate) configured_ports: Vec<shoal_proto::v1::OwnedPorts>,
}

/// The destinations that a standalone container can connect to.
#[derive(Debug, Clone, Copy)]
pub(crate) enum OutboundRule {
    /// A label sets an exception.
    Labeled(Outbound),
    /// The cluster's settings apply to a container that was created at this time.
    CreatedAt(SystemTime),
}

impl OutboundRule {
    fn exception(self, limits: OutboundLimits) -> Option<Outbound> {
        match self {
            Self::Labeled(exception) => Some(exception),
            Self::CreatedAt(time) => {
                (time < limits.metadata_blocked_at?).then_some(Outbound::CloudMetadata)
            }
        }
    }
}

/// The cluster's limits on outbound connections that also concern the node-local state.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct OutboundLimits {
    /// Whether no container may open a connection that leaves its network.
    pub(crate) is_isolated: bool,
    /// When an upgrade blocked cloud metadata services for new containers.
    pub(crate) metadata_blocked_at: Option<SystemTime>,
}

pub struct NodeNetwork {
    engine: Engine,
    network: Network,
    parts: Mutex<FabricState>,
    /// Whether both the cluster state and the local state are known.
    is_ready: watch::Sender<bool>,
    /// The subnets of the cluster's networks that this node is on.
    subnets: Arc<RwLock<Vec<IpNet>>>,
}

#[derive(Default)]
struct FabricState {
    cluster: Desired,
    limits: OutboundLimits,
    /// `None` until the starting agent has recovered its standalone containers.
    local: Option<LocalNetwork>,
    /// Whether the node-local network has been used. It is then kept until the agent stops, because
    /// recreating its rules takes tens of milliseconds.
    has_local: bool,
    /// Whether the current state has been applied.
    is_applied: bool,
}

impl NodeNetwork {
    /// Selects the node-local subnet, or loads the earlier choice from `file`.
    pub(crate) async fn open(engine: Engine, file: &Path) -> Result<Self, NetworkError> {
        let saved = fs::read_to_string(file).ok().and_then(|text| text.trim().parse().ok());
        let subnet = match saved {
            Some(subnet) => subnet,
            None => {
                let routes = engine.host_routes().await?.into_iter();
                let taken: Vec<Ipv4Net> = routes
                    .filter_map(|net| match net {
                        IpNet::V4(net) => Some(net),
                        IpNet::V6(_) => None,
                    })
                    .collect();
                let overlaps = |subnet: &Ipv4Net| {
                    let other = |net: &Ipv4Net| net.contains(subnet) || subnet.contains(net);
                    // Ignore the default route, which overlaps everything.
                    taken.iter().filter(|net| net.prefix_len() > 0).any(other)
                };

                let free = SUBNETS.into_iter().find(|subnet| !overlaps(subnet));
                let subnet = free.unwrap_or(SUBNETS[0]);
                if let Err(error) = shoal_files::atomic::write(file, subnet.to_string()) {
                    tracing::warn!(%error, "cannot save the node-local subnet");
                }
                subnet
            }
        };

        let network = Network {
            id: Network::LOCAL_ID.to_owned(),
            name: NAME.to_owned(),
            subnet,
            gateway: Ipv4Addr::from(u32::from(subnet.network()) + 1),
            internal: false,
            lan: None,
            subnet6: None,
            pairs: Default::default(),
            policy: Default::default(),
        };
        Ok(Self {
            engine,
            network,
            parts: Default::default(),
            is_ready: Default::default(),
            subnets: Default::default(),
        })
    }

    /// Returns the node-local network.
    pub fn network(&self) -> &Network {
        &self.network
    }

    /// Returns a predicate for addresses on cluster networks. The host can reach them, but
    /// containers on the node-local network must not.
    pub(crate) fn cluster_address_filter(&self) -> impl Fn(IpAddr) -> bool + use<> {
        let subnets = Arc::clone(&self.subnets);
        move |address| {
            let subnets = subnets.read();
            subnets.iter().any(|subnet| subnet.contains(&address))
        }
    }

    /// Returns an unused address on the node-local network, or `None` if it is exhausted.
    ///
    /// A short-lived container avoids addresses that were just released, which would delay its start.
    /// Others get the lowest address, so that a restarted container usually keeps its own.
    pub(crate) fn free_address(
        &self,
        used: &BTreeSet<Ipv4Addr>,
        is_short_lived: bool,
    ) -> Option<Ipv4Addr> {
        let hosts = self.network.subnet.hosts();
        let mut free =
            hosts.filter(|address| *address != self.network.gateway && !used.contains(address));
        let is_preferred =
            |address: &Ipv4Addr| !is_short_lived || !self.engine.awaits_cleanup(*address);
        free.clone().find(is_preferred).or_else(|| free.next())
    }

    /// Updates and applies the cluster state.
    pub(crate) async fn set_cluster(
        &self,
        cluster: Desired,
        limits: OutboundLimits,
    ) -> Result<ApplyReport, NetworkError> {
        let mut parts = self.parts.lock().await;
        let networks = cluster.networks.iter().filter(|network| network.lan.is_none());
        let subnets = networks.flat_map(|network| {
            let ipv6 = network.subnet6.map(IpNet::V6);
            [IpNet::V4(network.subnet)].into_iter().chain(ipv6)
        });
        *self.subnets.write() = subnets.collect();
        parts.cluster = cluster;
        parts.limits = limits;
        self.apply(&mut parts).await
    }

    /// Updates the node-local state. `local` is evaluated under the lock, so that a stale snapshot
    /// cannot overwrite a newer one.
    pub(crate) async fn set_local(
        &self,
        local: impl FnOnce() -> LocalNetwork,
    ) -> Result<ApplyReport, NetworkError> {
        let mut parts = self.parts.lock().await;
        let local = local();
        parts.has_local |= !local.containers.is_empty();
        parts.local = Some(local);
        let applied = self.apply(&mut parts).await;
        self.is_ready.send_replace(true);
        applied
    }

    /// Waits until the firewall rules are applied. A container attached before then would not be
    /// isolated.
    pub(crate) async fn ensure_applied(&self) -> Result<(), NetworkError> {
        // The sender is in `self`.
        let _ = self.is_ready.subscribe().wait_for(|is_ready| *is_ready).await;
        let mut parts = self.parts.lock().await;
        if !parts.is_applied {
            self.apply(&mut parts).await?;
        }
        Ok(())
    }

    async fn apply(&self, parts: &mut FabricState) -> Result<ApplyReport, NetworkError> {
        // Keep the previous run's state until both parts are known. Applying only one would briefly
        // remove the other's DNS records and routes.
        let Some(local) = &parts.local else { return Ok(ApplyReport::default()) };
        let mut desired = parts.cluster.clone();
        if parts.has_local {
            desired.networks.push(self.network.clone());
            desired.containers.extend(local.containers.iter().cloned());
            for (id, rule) in &local.outbound {
                desired.outbound.extend(rule.exception(parts.limits).map(|to| (id.clone(), to)));
            }
        }
        local.services.iter().for_each(|service| desired.insert_service(service.clone()));
        desired.container_ports.clone_from(&local.configured_ports);
        if parts.limits.is_isolated {
            // Containers still get their default routes, so published ports keep working.
            desired.networks.iter_mut().for_each(|network| network.internal = true);
        }

        parts.is_applied = false;
        let report = self.engine.apply(&desired).await?;
        parts.is_applied = true;
        Ok(report)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_containers_from_before_an_upgrades_block_keep_cloud_metadata() {
        let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        for (blocked, expected) in
            [(None, None), (Some(1), None), (Some(3), Some(Outbound::CloudMetadata))]
        {
            let limits =
                OutboundLimits { is_isolated: false, metadata_blocked_at: blocked.map(at) };
            assert_eq!(OutboundRule::CreatedAt(at(2)).exception(limits), expected, "{blocked:?}");
        }
    }
}
