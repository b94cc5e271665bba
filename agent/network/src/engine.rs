//! The network engine: applies a node's desired network state and attaches containers.

mod address_owners;
mod attach;
pub(crate) mod conntrack_limit;
mod dns_clients;
pub(crate) mod drift_monitor;
mod encryption;
mod guard;
mod host_addresses;
mod host_firewall;
mod mirrors;
mod observed_state;
mod persisted_state;
mod port_conflicts;
mod port_reservations;
pub(crate) mod reachability;
mod reconcile;
mod removal;
mod repair;
mod stale_endpoints;
mod startup;
mod switch_ports;
mod sysctl_repair;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ipnet::IpNet;
use rtnetlink::Handle;
use shoal_proto::net::NODE_SUBNET;
use shoal_proto::v1::NodeEncryption;
use shoal_spawn::sync::Mutex;
use tokio::sync::{Notify, OnceCell, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::conntrack_cleanup::{DestinationIndex, FlowCleaner};
use crate::endpoint::antispoof::{Antispoof, LoadClassifier};
use crate::endpoint::guard::Guard;
use crate::endpoint::switch::Switch;
use crate::error::NetworkError;
use crate::firewall::coexist::{Coexist, InputRules};
use crate::firewall::{Firewall, FirewallKind, PreviousBackend};
use crate::kernel::link;
use crate::kernel::route_events::RouteEvents;
use crate::model::desired::{Desired, MirrorPorts, Peer};
use crate::model::effective::EffectiveState;
use crate::model::firewall::{FirewallModels, HostState};
use crate::model::lan::DnsLeases;
use crate::model::name::InstanceNames;
use crate::overlay::{self, Overlay};
use crate::proxy::{self, Proxy};
use crate::tunnel::Tunnel;

use address_owners::AddressOwners;
pub use attach::{AttachRequest, InterfaceSettings};
use dns_clients::DnsClients;
use host_firewall::TrafficSources;
use persisted_state::Persisted;
use port_conflicts::ForwardedPorts;
pub use port_conflicts::PortConflict;
pub use removal::KeptForwarding;
use stale_endpoints::EndpointHistory;
use switch_ports::SwitchState;
use sysctl_repair::SysctlSchedule;

/// Configuration for the network [`Engine`].
#[derive(Debug, Clone)]
pub struct EngineConfig {
    /// Name that distinguishes agents on the same host. Empty for the default instance.
    pub instance: String,
    /// Private directory for runtime state. Must not survive a reboot.
    pub state_dir: PathBuf,
    /// File for the node's WireGuard key, in an existing directory that survives a reboot.
    pub key_file: PathBuf,
    /// File for [`crate::keep_published_ports_open`] that survives a reboot, if the node has one.
    pub kept_ports_file: Option<PathBuf>,
    /// Path to the host's resolv.conf.
    pub resolv_conf: PathBuf,
    /// Executable for the proxy process. It must exist for the engine's lifetime, and its `main`
    /// must first call [`crate::run_if_proxy`].
    pub program: PathBuf,
    /// Firewall backend, or `None` to use the first one available.
    pub firewall: Option<FirewallKind>,
    /// Whether the host may route for other machines even if the engine enabled IP forwarding.
    pub allow_forwarding: bool,
    /// Loader for the eBPF filters on container interfaces.
    pub load_classifier: LoadClassifier,
}

/// Non-fatal failures from applying a desired state.
#[derive(Debug, Default)]
pub struct ApplyReport {
    /// Errors for published ports that could not be opened.
    pub ports: Vec<NetworkError>,
    /// Overlay setup error, which makes containers on other nodes unreachable.
    pub overlay: Option<NetworkError>,
}

/// Handle to a node's network engine. Clones share the same state.
#[derive(Clone)]
pub struct Engine {
    shared: Arc<Shared>,
}

struct Shared {
    config: EngineConfig,
    names: InstanceNames,
    driver: FirewallKind,
    has_ipv6_firewall: bool,
    coexist: Mutex<Coexist>,
    traffic: shoal_lock::Mutex<TrafficSources>,
    /// Signals that a port has been published.
    new_port: Notify,
    netlink: Handle,
    /// Connection for background deletions of interfaces. Each blocks it for tens of milliseconds.
    deletions: Handle,
    antispoof: Antispoof,
    guard: Guard,
    dns_leases: shoal_lock::Mutex<Persisted<DnsLeases>>,
    dns_clients: Mutex<DnsClients>,
    switch: Switch,
    switch_state: Mutex<Persisted<SwitchState>>,
    /// The applied state. The lock serializes changes to rules, addresses and DNS zones.
    applied: Mutex<Applied>,
    proxy: Mutex<Proxy>,
    /// IDs of the containers whose interfaces are being set up.
    attaching: shoal_lock::Mutex<BTreeSet<String>>,
    /// Background tasks that are deleting interfaces, by container ID.
    detaching: Mutex<BTreeMap<String, JoinHandle<()>>>,
    /// Whether the firewall rules were modified externally and could not be restored.
    are_rules_lost: AtomicBool,
    /// IDs of the networks whose firewall rules are applied.
    applied_networks: watch::Sender<BTreeSet<String>>,
    /// The ports of mirrored volumes whose firewall rules are applied.
    guarded_mirrors: shoal_lock::Mutex<MirrorPorts>,
    /// MTU of the host interface that leads to other nodes.
    host_mtu: OnceCell<u32>,
    /// Whether the overlay uses the tunnel.
    is_encrypted: AtomicBool,
    encryption: watch::Sender<Option<NodeEncryption>>,
    flows: FlowCleaner,
    host_addresses: watch::Sender<Vec<IpAddr>>,
    host_firewall: watch::Sender<shoal_proto::v1::HostFirewall>,
    port_conflicts: watch::Sender<Vec<PortConflict>>,
    /// Overlay peers. Empty while this node has no networks.
    peers: watch::Sender<BTreeMap<Ipv4Addr, Peer>>,
}

struct Applied {
    firewall: Firewall,
    input_rules: InputRules,
    previous_backend: Option<PreviousBackend>,
    overlay: Overlay,
    tunnel: Tunnel,
    host: HostState,
    forwarded_ports: ForwardedPorts,
    address_owners: AddressOwners,
    history: EndpointHistory,
    effective: EffectiveState,
    models: FirewallModels,
    destinations: DestinationIndex,
    /// Time of the next attempt to open ports that were in use, or to set up the tunnel.
    next_retry: Option<Instant>,
    /// The last applied state. `None` until the first apply, although rules from a previous run may
    /// exist.
    desired: Option<Arc<Desired>>,
    /// Time of the next check for missing routes.
    next_check: Option<Instant>,
    route_events: RouteEvents,
    /// Whether the routes to containers were complete at the last check, and the desired state has
    /// not changed since.
    are_routes_verified: bool,
    sysctls: SysctlSchedule,
    /// Whether the applied rules serve a network or a peer.
    is_in_use: bool,
    /// Whether firewall rules may be installed.
    has_rules: bool,
    /// Whether any rule forwards a VIP or a published port.
    is_forwarding: bool,
    /// Advertised peer addresses that cannot belong to another host.
    invalid_peers: BTreeSet<Ipv4Addr>,
    /// Whether the guard's routing rule is installed, if that is known.
    has_guard_rule: Option<bool>,
    /// Whether the node replicates a volume.
    has_mirrors: bool,
    /// Whether the blackhole route of mirrors is installed, if that is known.
    has_blackhole: Option<bool>,
    /// Index of the overlay interface on which the guard was last installed.
    guarded_overlay: Option<u32>,
    /// Whether the veths of older releases have received the guard.
    are_veths_guarded: Persisted<bool>,
}

impl Engine {
    /// Returns the firewall backend in use.
    #[must_use]
    pub fn driver(&self) -> FirewallKind {
        self.shared.driver
    }

    /// Waits until this node is on at least one network.
    async fn until_in_use(&self) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.shared.applied_networks.subscribe().wait_for(|ids| !ids.is_empty()).await;
    }

    /// Calls `change` on the DNS leases, and persists the result.
    fn with_dns_leases<T>(&self, change: impl FnOnce(&mut DnsLeases) -> T) -> T {
        let mut saved = self.shared.dns_leases.lock();
        let mut leases = saved.get().clone();
        let result = change(&mut leases);
        saved.set(leases);
        result
    }

    /// Returns the overlay MTU in bytes for a node with the address `local_addr`.
    ///
    /// # Errors
    ///
    /// Returns an error if the host's interfaces cannot be listed.
    pub async fn overlay_mtu(&self, local_addr: Ipv4Addr) -> Result<u32, NetworkError> {
        let is_encrypted = self.shared.is_encrypted.load(Ordering::Relaxed);
        Ok(overlay::mtu(self.host_mtu(local_addr).await?, is_encrypted))
    }

    async fn host_mtu(&self, local_addr: Ipv4Addr) -> Result<u32, NetworkError> {
        let lookup = || link::mtu_of(&self.shared.netlink, local_addr);
        // Cached, because every container start needs it.
        self.shared.host_mtu.get_or_try_init(lookup).await.copied()
    }

    /// Returns the counters of the DNS server, or `None` if it is not running.
    pub async fn dns_counters(&self) -> Option<proxy::dns::DnsCounters> {
        let response = self.shared.proxy.lock().await.dns_counters();
        response.await.ok()
    }

    /// Returns the subnets that the host routes through interfaces other than the engine's. Cluster
    /// networks must not overlap them.
    ///
    /// # Errors
    ///
    /// Returns an error if a netlink request fails.
    pub async fn host_routes(&self) -> Result<Vec<IpNet>, NetworkError> {
        // Use a separate connection, because a netlink socket supports only one dump at a time.
        let netlink = link::connect()?;
        let devices: BTreeMap<u32, String> = link::devices(&netlink).await?.into_iter().collect();
        let is_foreign =
            |device: &u32| devices.get(device).is_none_or(|name| !self.shared.names.is_own(name));
        let routes = link::routes(&netlink).await?.into_iter();
        let routes = routes.filter(|route| route.destination != IpNet::V4(NODE_SUBNET));
        Ok(routes
            .filter(|route| is_foreign(&route.device))
            .map(|route| route.destination)
            .collect())
    }

    /// Returns whether this node replicates a volume, which needs the overlay even after the engine
    /// stops.
    pub async fn has_mirrors(&self) -> bool {
        self.shared.applied.lock().await.has_mirrors
    }

    /// Returns whether this node forwards any published port, VIP or HTTP route. Forwarding continues
    /// after the engine stops, unless [`Self::remove_all`] is called.
    pub async fn is_forwarding(&self) -> bool {
        self.shared.applied.lock().await.is_forwarding
    }
}
