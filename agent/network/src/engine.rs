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
pub(crate) mod reachability;
mod removal;
mod repair;
mod stale_endpoints;
mod switch_ports;
mod sysctl_repair;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use ipnet::IpNet;
use rtnetlink::Handle;
use shoal_proto::net::NODE_SUBNET;
use shoal_proto::v1::NodeEncryption;
use shoal_spawn::sync::{Modify as _, Mutex, MutexGuard};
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
use crate::kernel::namespace::AddressEvents;
use crate::kernel::route_events::RouteEvents;
use crate::kernel::{link, sysctl};
use crate::model::desired::{Desired, MirrorPorts, Network, Peer, PublishedPort};
use crate::model::effective::EffectiveState;
use crate::model::firewall::{Device, Family, FirewallModel, FirewallModels, HostState};
use crate::model::lan::{self, DnsLeases};
use crate::model::name::InstanceNames;
use crate::model::port_holders::PortHolder;
use crate::model::traffic::Traffic;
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

/// Delay before retrying a port that another process has bound.
const PORT_RETRY_INTERVAL: Duration = Duration::from_secs(10);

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

impl Applied {
    /// Loads the state that a previous run has saved, and subscribes to kernel events.
    fn open(
        config: &EngineConfig,
        firewall: Firewall,
        previous_backend: Option<PreviousBackend>,
        overlay: Overlay,
        tunnel: Tunnel,
    ) -> Result<Self, NetworkError> {
        let names = InstanceNames::new(&config.instance);
        Ok(Self {
            input_rules: InputRules::new(&names, &firewall, config.kept_ports_file.clone()),
            firewall,
            previous_backend,
            overlay,
            tunnel,
            host: HostState::default(),
            forwarded_ports: ForwardedPorts::open(&config.state_dir),
            address_owners: AddressOwners::open(config.state_dir.join("holders")),
            history: EndpointHistory::open(&config.state_dir),
            effective: EffectiveState::default(),
            models: FirewallModels::default(),
            destinations: DestinationIndex::default(),
            next_retry: None,
            desired: None,
            next_check: None,
            route_events: RouteEvents::subscribe().map_err(NetworkError::io("netlink".as_ref()))?,
            are_routes_verified: false,
            sysctls: SysctlSchedule::new().map_err(NetworkError::io("netlink".as_ref()))?,
            is_in_use: false,
            has_rules: true,
            is_forwarding: false,
            invalid_peers: BTreeSet::new(),
            has_guard_rule: None,
            has_mirrors: false,
            has_blackhole: None,
            guarded_overlay: None,
            are_veths_guarded: Persisted::open(config.state_dir.join("guarded")),
        })
    }

    /// Returns `desired` without the peers whose addresses cannot belong to another host, and
    /// reports those peers.
    fn without_invalid_peers(&mut self, desired: &Desired) -> Result<Desired, NetworkError> {
        // Peer addresses are self-reported, so an invalid one must affect only that peer. Gateway
        // addresses count as local even while they are missing from the interface.
        let peers = desired.overlay.iter().flat_map(|overlay| overlay.peers.keys().copied());
        let mut invalid_peers = self.overlay.own_addresses.invalid_peers(peers)?;
        let mut valid = desired.clone();
        if let Some(overlay) = &mut valid.overlay {
            let gateways = desired
                .networks
                .iter()
                .filter(|network| network.lan.is_none())
                .map(|network| network.gateway);
            invalid_peers.extend(gateways.filter(|gateway| overlay.peers.contains_key(gateway)));
            overlay.peers.retain(|peer, _| !invalid_peers.contains(peer));
        }

        if self.invalid_peers != invalid_peers {
            let finding = |peer| {
                shoal_findings::HostCheck::Network.warning(
                    format!("ignoring the node at {peer}, which cannot be another host's address"),
                    "set advertise in that node's agent.toml to an address of its own",
                )
            };
            shoal_findings::set("peer-addresses", invalid_peers.iter().map(finding));
            self.invalid_peers = invalid_peers;
        }
        Ok(valid)
    }

    /// Reads the host's private address and port settings, on which the rules depend.
    fn read_host_state(&mut self, valid: &Desired) {
        self.host.private_addr = valid.overlay.as_ref().and_then(|overlay| {
            self.overlay.own_addresses.behind_nat(overlay.local_addr, *overlay.peers.keys().next()?)
        });
        self.host.reserved = sysctl::reserved_ports();
        self.host.first_local_port = sysctl::first_local_port();
    }
}

impl Engine {
    /// Opens the engine and adopts the state of a previous run. Rules and interfaces are unchanged
    /// until [`Self::apply`].
    ///
    /// # Errors
    ///
    /// Returns an error if eBPF, the firewall backends or the state directory are unusable.
    pub async fn open(config: EngineConfig) -> Result<Self, NetworkError> {
        let names = InstanceNames::new(&config.instance);
        let dir = config.state_dir.join("containers");
        fs::create_dir_all(&dir).map_err(NetworkError::io(&dir))?;
        let (firewall, previous_backend) =
            Firewall::find(&names, config.firewall, &config.state_dir).await?;

        let netlink = link::connect()?;
        let antispoof = Antispoof::new(config.load_classifier)?;
        let switch = Switch::new(netlink.clone(), config.load_classifier)?;
        let events = AddressEvents::subscribe().map_err(NetworkError::io("netlink".as_ref()))?;
        sysctl_repair::raise_neighbor_limits();

        let proxy = Proxy::open(proxy::ProxyOptions {
            program: config.program.clone(),
            dir: config.state_dir.join("proxy"),
            resolv_conf: config.resolv_conf.clone(),
            veth_prefix: names.veths().trim_end_matches('*').to_owned(),
        });
        let proxy = proxy.await?;

        let (peers, peer_updates) = watch::channel(BTreeMap::new());
        let tunnel = Tunnel::new(netlink.clone(), &config.state_dir, config.key_file.clone());
        let overlay = Overlay::new(&config.state_dir, names.anchor());

        let shared = Shared {
            driver: firewall.kind(),
            has_ipv6_firewall: firewall.has_ipv6(),
            coexist: Mutex::new(Coexist::new(&names, &firewall)),
            traffic: TrafficSources::open(&config.state_dir).into(),
            new_port: Notify::new(),
            names,
            netlink,
            deletions: link::connect()?,
            antispoof,
            guard: Guard::new(config.load_classifier)?,
            dns_leases: Persisted::open(config.state_dir.join("dns-leases")).into(),
            dns_clients: Mutex::new(DnsClients::open(config.state_dir.join("dns-clients"))),
            switch,
            switch_state: Mutex::new(Persisted::open(config.state_dir.join("switch"))),
            applied: Mutex::new(Applied::open(
                &config,
                firewall,
                previous_backend,
                overlay,
                tunnel,
            )?),
            proxy: Mutex::new(proxy),
            attaching: shoal_lock::Mutex::default(),
            detaching: Mutex::default(),
            are_rules_lost: AtomicBool::new(false),
            applied_networks: watch::Sender::default(),
            guarded_mirrors: shoal_lock::Mutex::default(),
            host_mtu: OnceCell::new(),
            is_encrypted: AtomicBool::new(false),
            encryption: watch::Sender::default(),
            flows: FlowCleaner::open(config.state_dir.join("exited")),
            host_addresses: watch::Sender::default(),
            host_firewall: watch::Sender::default(),
            port_conflicts: watch::Sender::default(),
            peers,
            config,
        };

        let engine = Self { shared: Arc::new(shared) };
        for container in engine.dns_clients().await {
            engine.update_dns_client(&container).await?;
        }
        engine.start_background_tasks(peer_updates, events)?;
        Ok(engine)
    }

    fn start_background_tasks(
        &self,
        peers: watch::Receiver<BTreeMap<Ipv4Addr, Peer>>,
        events: AddressEvents,
    ) -> Result<(), NetworkError> {
        shoal_spawn::task(drift_monitor::run(self.clone()));
        host_addresses::watch(self)?;
        shoal_spawn::task(self.shared.flows.clone().run());
        shoal_spawn::task(reachability::run(self.clone(), peers.clone()));
        shoal_spawn::task(reachability::path_mtu::run(self.clone(), peers));
        shoal_spawn::task(conntrack_limit::run(self.clone()));
        shoal_spawn::task(switch_ports::run(self.clone(), events));
        Ok(())
    }

    /// Returns the firewall backend in use.
    #[must_use]
    pub fn driver(&self) -> FirewallKind {
        self.shared.driver
    }

    /// Applies the desired state. Firewall rules change in one transaction, and reapplying the same
    /// state is a no-op.
    ///
    /// # Errors
    ///
    /// Returns an error if the kernel rejects a change. The previous state is kept as far as
    /// possible.
    pub async fn apply(&self, desired: &Desired) -> Result<ApplyReport, NetworkError> {
        // Without IPv6, only containers that need it fail, when they are attached.
        let has_ipv6 = self.shared.has_ipv6_firewall && sysctl::has_ipv6();
        let mut desired = match has_ipv6 {
            true => desired.clone(),
            false => desired.without_ipv6(),
        };
        self.with_dns_leases(|leases| lan::adapt(&mut desired, leases));
        let mut applied = self.shared.applied.lock().await;
        applied.host.has_ipv6 = has_ipv6;
        self.reconcile(applied, Arc::new(desired)).await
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

    /// Updates interfaces, the proxy, the overlay, firewall rules and conntrack, in that order.
    /// Releases `lock` before it waits for the proxy's acknowledgement.
    async fn reconcile(
        &self,
        mut lock: MutexGuard<'_, Applied>,
        desired: Arc<Desired>,
    ) -> Result<ApplyReport, NetworkError> {
        let applied = &mut *lock;
        let networks: BTreeSet<String> =
            desired.networks.iter().map(|network| network.id.clone()).collect();
        // Stop attaching containers to the networks that are about to be removed.
        self.shared.applied_networks.modify(|ids| ids.retain(|id| networks.contains(id)));
        let removed = self.prepare_networks(applied, &desired, &networks).await?;
        let valid = applied.without_invalid_peers(&desired)?;

        let marks = applied.overlay.assign_marks(valid.overlay.as_ref())?.clone();
        let unreachable = &applied.host.unreachable | &valid.peers_without_key();
        let reachable = applied.effective.update(&valid, &applied.invalid_peers, &unreachable);

        // The tunnel binds its port first, so that no service can take it by publishing it.
        let tunnel_error = self.apply_encryption(applied, &valid).await?;

        // Bind ports before applying rules, so that the rules do not hijack a port that another
        // process uses.
        let mut proxy = self.shared.proxy.lock().await;
        let (outcome, acknowledgement) = proxy.apply(&reachable).await;
        applied.host.idle_ports = proxy.idle_ports();
        applied.host.dns.clone_from(proxy.dns_fallback_ports());
        drop(proxy);
        let port_errors = self.record_ports(applied, outcome);
        applied.read_host_state(&valid);

        let lacks_dns_port = applied.host.dns.values().any(Option::is_none);
        let lacks_port = !port_errors.is_empty() || lacks_dns_port;
        applied.next_retry = lacks_port.then(|| Instant::now() + PORT_RETRY_INTERVAL);

        let reassigned = applied.address_owners.update(&valid);
        self.shared.flows.mark_exited(reassigned);
        applied.history.update(&valid, SystemTime::now());
        applied.host.stale_endpoints = applied.history.stale_endpoints(&valid);

        let mut views = applied.models.update(&reachable, &marks, &applied.host);
        // Set up the overlay first, so that no rule forwards to an address without a route. A
        // failure does not affect local containers.
        let overlay_error = self.apply_overlay(applied, &valid, &mut views).await;
        if applied.overlay.lacks_device() || tunnel_error.is_some() {
            applied.next_retry = Some(Instant::now() + PORT_RETRY_INTERVAL);
        }

        self.filter_published_ports(applied, &reachable, &views).await;
        let traffic = host_firewall::traffic_of(&reachable, &views);
        self.apply_rules(applied, &views, traffic).await?;

        let mirrors =
            valid.overlay.as_ref().map(|overlay| overlay.mirrors.clone()).unwrap_or_default();
        applied.has_mirrors = !mirrors.is_empty();
        self.ensure_guard(applied).await?;
        *self.shared.guarded_mirrors.lock() = mirrors;
        if !removed.is_empty() {
            // The rules of the removed networks are gone, so their gateways can be deleted.
            self.ensure_gateways(&desired.networks).await?;
        }

        applied.desired = Some(Arc::clone(&desired));
        applied.are_routes_verified = false;
        self.report_encryption(applied);
        self.shared.applied_networks.send_replace(networks);

        applied.is_forwarding =
            views.iter().any(|view| !view.balancers.is_empty() || view.http_backends.is_some());
        self.shared.flows.update(applied.destinations.update(&reachable, &views));
        self.shared.flows.flush_reassigned().await;
        self.announce_peers(&valid);

        drop(lock);
        acknowledgement.received().await;
        Ok(ApplyReport { ports: port_errors, overlay: overlay_error })
    }

    /// Detaches containers from removed networks and adds the gateways of new networks. Returns the
    /// removed networks. `networks` holds the IDs of the desired networks.
    async fn prepare_networks(
        &self,
        applied: &mut Applied,
        desired: &Desired,
        networks: &BTreeSet<String>,
    ) -> Result<Vec<Network>, NetworkError> {
        let before = applied.desired.as_ref().map(|before| &before.networks);
        // A removed subnet keeps its route until its rules are gone. Packets that peers still send
        // to it would otherwise follow the default route, unencrypted.
        let removed = before.into_iter().flatten().filter(|old| !networks.contains(&old.id));
        let removed: Vec<Network> = removed.cloned().collect();

        if before != Some(&desired.networks) {
            let removed_ids: Vec<&str> = removed.iter().map(|old| old.id.as_str()).collect();
            self.detach_from(&removed_ids).await?;
            self.ensure_gateways(&[&desired.networks[..], &removed].concat()).await?;
            applied.host.restricted_devices = self.restricted_devices().await?;
        }
        Ok(removed)
    }

    /// Sets up the overlay, and makes `views` reject plain VXLAN packets if none are expected.
    /// Returns the error if the setup failed.
    async fn apply_overlay(
        &self,
        applied: &mut Applied,
        valid: &Desired,
        views: &mut [FirewallModel],
    ) -> Option<NetworkError> {
        // A node without networks has an overlay too, so that its paths can be checked.
        let overlay = valid.overlay.as_ref();
        let Shared { netlink, names, .. } = &*self.shared;
        let path_mtus = applied.host.path_mtus.clone();
        let device = names.overlay();
        let error = applied.overlay.apply(netlink, &device, overlay, views, &path_mtus).await.err();

        if applied.overlay.lacks_device() || valid.is_encrypted() {
            for peers in views.iter_mut().filter_map(|view| view.peers.as_mut()) {
                peers.accept_vxlan = false;
            }
        }
        error
    }

    /// Passes the overlay peers to the tasks that probe them.
    fn announce_peers(&self, valid: &Desired) {
        let peers = valid
            .overlay
            .as_ref()
            .filter(|_| !valid.networks.is_empty())
            .map(|overlay| overlay.peers.clone())
            .unwrap_or_default();
        let changed = |known: &mut _| std::mem::replace(known, peers.clone()) != peers;
        self.shared.peers.modify_if(changed);
    }

    /// Enables conntrack cleanup. Call this once the applied state includes all containers from the
    /// previous run, because their connections look stale until then.
    pub fn finish_recovery(&self) {
        self.shared.flows.enable();
    }

    /// Installs the firewall rules for `views`, or removes all rules if none are needed. Also lets
    /// `traffic` pass the host's other firewalls.
    async fn apply_rules(
        &self,
        applied: &mut Applied,
        views: &[FirewallModel],
        traffic: Traffic,
    ) -> Result<(), NetworkError> {
        if views.iter().all(FirewallModel::is_idle) {
            self.admit(traffic).await;
            return if applied.has_rules { self.clear_rules(applied).await } else { Ok(()) };
        }

        applied.has_rules = true;
        // Apply the new backend's rules first. The coexistence check would otherwise remove the
        // previous iptables rules as its own leftovers.
        if applied.previous_backend.is_some() {
            applied.firewall.apply(views).await?;
        }
        if let Some(previous_backend) = applied.previous_backend.take() {
            previous_backend.clear().await;
        }

        self.admit(traffic).await;
        applied.firewall.apply(views).await?;
        applied.is_in_use = views.iter().any(FirewallModel::is_in_use);
        Ok(())
    }

    async fn clear_rules(&self, applied: &mut Applied) -> Result<(), NetworkError> {
        applied.is_in_use = false;
        if let Some(previous_backend) = applied.previous_backend.take() {
            previous_backend.clear().await;
        }
        applied.firewall.clear().await?;
        applied.has_rules = false;
        Ok(())
    }

    /// Returns the host interfaces on which forwarding is restricted to container traffic.
    async fn restricted_devices(&self) -> Result<BTreeMap<Family, Vec<Device>>, NetworkError> {
        let Shared { netlink, names, config, .. } = &*self.shared;
        if config.allow_forwarding {
            return Ok(BTreeMap::new());
        }
        let bridges = link::bridges(netlink).await?;
        let restricted = [Family::V4, Family::V6].map(|family| {
            let devices = sysctl::non_forwarding_devices(&config.state_dir, family).into_iter();
            let device = |name: String| Device { is_bridge: bridges.contains(&name), name };
            (family, devices.filter(|name| !names.is_own(name)).map(device).collect())
        });
        Ok(restricted.into())
    }

    /// Enables IP forwarding and reconciles the gateway addresses and subnet routes on the anchor
    /// interface. Returns whether anything was missing.
    async fn ensure_gateways(&self, networks: &[Network]) -> Result<bool, NetworkError> {
        let Shared { netlink, names, config, .. } = &*self.shared;
        let anchor = names.anchor();
        if networks.is_empty() && link::index(&anchor).is_err() {
            return Ok(false);
        }

        let mut repaired = false;
        if !networks.is_empty() {
            repaired = sysctl::enable_forwarding(&config.state_dir, Family::V4)?;
        }
        let index = link::ensure_anchor(netlink, &anchor).await?;
        if networks.iter().any(|network| network.lan.is_none() && network.subnet6.is_some()) {
            repaired |= sysctl::enable_forwarding(&config.state_dir, Family::V6)?;
            sysctl::enable_ipv6(&anchor)?;
        }

        let wanted: BTreeSet<IpNet> = networks.iter().flat_map(Network::gateways).collect();
        let present = BTreeSet::from_iter(link::addresses(netlink, index).await?);
        for address in wanted.difference(&present) {
            link::add_address(netlink, index, *address).await?;
            repaired = true;
        }

        // The overlay manages the node's own address.
        let is_obsolete = |address: &IpNet| {
            !wanted.contains(address) && address.trunc() != IpNet::V4(NODE_SUBNET)
        };
        for address in present.into_iter().filter(is_obsolete) {
            link::remove_address(netlink, index, address).await?;
        }
        Ok(repaired)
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

    /// Keeps one of the agent's own ports from being published, whether or not it is bound. Call
    /// this before the first [`Self::apply`].
    pub async fn reserve_port(&self, purpose: &str, port: &PublishedPort) {
        self.shared.proxy.lock().await.reserve(purpose, port);
    }

    /// Claims host-mode ports for the container `owner` until [`Self::release_ports`], and checks
    /// that ingress ports can be opened.
    ///
    /// # Errors
    ///
    /// Returns an error that names the holder if a port is in use. Earlier claims are kept.
    pub async fn claim_ports(
        &self,
        owner: &str,
        holder: &PortHolder,
        ports: &[PublishedPort],
    ) -> Result<(), NetworkError> {
        self.shared.proxy.lock().await.claim(owner, holder, ports)
    }

    /// Returns the host ports used by containers' masqueraded UDP flows. Publishing such a port
    /// would intercept their replies. Returns an empty set if conntrack cannot be read.
    pub async fn udp_source_ports(&self) -> BTreeSet<u16> {
        let ports = shoal_spawn::blocking(crate::conntrack_cleanup::udp_source_ports).await;
        ports.ok().and_then(Result::ok).unwrap_or_default()
    }

    /// Releases the ports claimed by `owner`. Ports in the desired state stay open.
    pub async fn release_ports(&self, owner: &str) {
        let mut proxy = self.shared.proxy.lock().await;
        let (has_closed, acknowledgement) = proxy.release(owner);
        let idle = proxy.idle_ports();
        drop(proxy);
        acknowledgement.received().await;
        if !has_closed {
            return;
        }
        // Stop rejecting connections to the ports, which another process may now bind.
        let has_reconciled = self.update_observed(|host| host.idle_ports = idle).await;
        if !has_reconciled {
            // Another service may be waiting for a released port.
            self.retry_ports(|_| true).await;
        }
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
