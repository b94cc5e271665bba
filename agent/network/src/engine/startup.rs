//! Opens the engine, adopts the state of a previous run and starts the background tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use shoal_spawn::sync::Mutex;
use tokio::sync::{Notify, OnceCell, watch};

use super::address_owners::AddressOwners;
use super::dns_clients::DnsClients;
use super::host_firewall::TrafficSources;
use super::persisted_state::Persisted;
use super::port_conflicts::ForwardedPorts;
use super::stale_endpoints::EndpointHistory;
use super::sysctl_repair::{self, SysctlSchedule};
use super::{
    Applied, Engine, EngineConfig, Shared, conntrack_limit, drift_monitor, host_addresses,
    reachability, switch_ports,
};
use crate::conntrack_cleanup::{DestinationIndex, FlowCleaner};
use crate::endpoint::antispoof::Antispoof;
use crate::endpoint::guard::Guard;
use crate::endpoint::switch::Switch;
use crate::error::NetworkError;
use crate::firewall::coexist::{Coexist, InputRules};
use crate::firewall::{Firewall, PreviousBackend};
use crate::kernel::link;
use crate::kernel::namespace::AddressEvents;
use crate::kernel::route_events::RouteEvents;
use crate::model::desired::Peer;
use crate::model::effective::EffectiveState;
use crate::model::firewall::{FirewallModels, HostState};
use crate::model::name::InstanceNames;
use crate::overlay::Overlay;
use crate::proxy::{self, Proxy};
use crate::tunnel::Tunnel;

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

    /// Enables conntrack cleanup. Call this once the applied state includes all containers from the
    /// previous run, because their connections look stale until then.
    pub fn finish_recovery(&self) {
        self.shared.flows.enable();
    }
}
