//! Tracks the traffic that the node needs, and passes it to the host's other firewalls.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use shoal_proto::net::WIREGUARD_PORT;
use shoal_proto::v1::HostFirewall;
use shoal_spawn::sync::Modify as _;
use tokio::sync::watch;

use super::persisted_state::Persisted;
use super::{Applied, Engine};
use crate::firewall::coexist::Coexist;
use crate::model::collections::{OrdSet, only_in};
use crate::model::desired::{Desired, Protocol};
use crate::model::firewall::{Family, FirewallModel, ServiceSnapshot};
use crate::model::traffic::{Listener, PublishedListeners, Purpose, Traffic};
use crate::overlay;

/// Minimum time between two checks that new published ports cause.
const NEW_PORT_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of host addresses for which the closed ports are reported.
const MAX_ADDRESSES: usize = 16;

/// The parts of the node's [`Traffic`], which change independently.
pub(super) struct TrafficSources {
    /// The traffic of the applied state. `None` before the first apply and after a removal.
    applied: Option<Traffic>,
    pub(super) published: PublishedListeners,
    kept_ports: Vec<Listener>,
    agent: Vec<Listener>,
    /// Saved because the ingress keeps serving while a restarted agent waits for a manager.
    http_ports: Persisted<Vec<u16>>,
}

impl TrafficSources {
    pub(super) fn open(state_dir: &Path) -> Self {
        let http_ports = Persisted::open(state_dir.join("http-ports"));
        Self {
            applied: None,
            published: PublishedListeners::default(),
            kept_ports: Vec::new(),
            agent: Vec::new(),
            http_ports,
        }
    }
}

impl Engine {
    /// Declares the agent's TCP listeners, so that a firewall that blocks them is reported.
    pub fn set_agent_ports(&self, cluster: SocketAddr, optional: &[Option<SocketAddr>]) {
        let optional = optional.iter().flatten().map(|address| (Purpose::Agent, *address));
        let all =
            optional.chain([(Purpose::Cluster, cluster)]).filter(|(_, socket)| socket.port() != 0);
        let listeners = all.map(|(purpose, socket)| Listener {
            address: Some(socket.ip()).filter(|address| !address.is_unspecified()),
            ..Listener::new(purpose, Protocol::Tcp, socket.port())
        });
        self.shared.traffic.lock().agent = listeners.collect();
    }

    /// Declares the ports that the HTTP ingress has bound. They are opened in firewalld, and
    /// reported if another firewall blocks them.
    pub fn set_http_ports(&self, ports: Vec<u16>) {
        self.shared.traffic.lock().http_ports.set(ports);
    }

    /// Updates the findings about the host's other firewalls now.
    pub async fn recheck_firewall(&self) {
        let mut applied = self.shared.applied.lock().await;
        if applied.desired.is_some() {
            applied.input_rules.check_now().await;
            self.report_kept_ports(&applied);
        }
        drop(applied);

        let mut coexist = self.shared.coexist.lock().await;
        // Findings are reported only once two passes in a row agree.
        if let Some(traffic) = self.traffic()
            && !coexist.reconcile(&traffic).await
        {
            coexist.reconcile(&traffic).await;
        }
        self.report_blocks(&coexist);
    }

    /// Returns the ports that the host's other firewalls close.
    #[must_use]
    pub fn host_firewall(&self) -> watch::Receiver<HostFirewall> {
        self.shared.host_firewall.subscribe()
    }

    fn report_blocks(&self, coexist: &Coexist) {
        self.shared.host_firewall.modify_if(|report| {
            let has_changed = report.blocks != coexist.blocks();
            if has_changed {
                report.blocks = coexist.blocks().to_vec();
            }
            has_changed
        });
    }

    /// Passes on the ports that an upgrade has kept open.
    pub(super) fn report_kept_ports(&self, applied: &Applied) {
        let kept = applied.input_rules.kept();
        self.shared.traffic.lock().kept_ports = kept.published().to_vec();

        let (ports, awaits_host_ports) = (kept.recorded(), kept.awaits_host_ports());
        self.shared.host_firewall.modify_if(|report| {
            let has_changed =
                report.kept_ports != ports || report.awaits_host_ports != awaits_host_ports;
            report.kept_ports = ports;
            report.awaits_host_ports = awaits_host_ports;
            has_changed
        });
    }

    /// Reacts to changes of the host's other firewalls and of the node's traffic.
    pub(super) async fn check_host_firewall(&self) {
        // Lock first, so that outdated traffic cannot bring back rules that were just removed.
        let mut coexist = self.shared.coexist.lock().await;
        if let Some(traffic) = self.traffic() {
            coexist.check(&traffic).await;
            self.report_blocks(&coexist);
        }
    }

    /// Applies the host's input rules to the published ports of `desired`. Call this before they
    /// are forwarded.
    pub(super) async fn filter_published_ports(
        &self,
        applied: &mut Applied,
        desired: &Desired,
        views: &[FirewallModel],
    ) {
        applied.input_rules.cover(desired, views).await;
        self.report_kept_ports(applied);

        let mut sources = self.shared.traffic.lock();
        let before = sources.published.listeners(true);
        sources.published.update(ServiceSnapshot::new(desired, &applied.host));
        if only_in(&sources.published.listeners(true), &before).next().is_some() {
            self.shared.new_port.notify_one();
        }
    }

    /// Reports at once if another firewall blocks a new published port, as a finding of
    /// the node. Never returns.
    pub(super) async fn check_new_ports(&self) {
        loop {
            self.shared.new_port.notified().await;
            self.shared.coexist.lock().await.end_pause();
            self.check_host_firewall().await;
            tokio::time::sleep(NEW_PORT_INTERVAL).await;
        }
    }

    /// Records the traffic of the applied state. Waits for the other firewalls only if the address
    /// families change, so that the first container has a network when it starts.
    pub(super) async fn admit(&self, traffic: Traffic) {
        let families = traffic.families.clone();
        let before = self.shared.traffic.lock().applied.replace(traffic);
        if before.is_none_or(|before| before.families != families) {
            let mut coexist = self.shared.coexist.lock().await;
            coexist.reconcile(&self.traffic().unwrap_or_default()).await;
            self.report_blocks(&coexist);
        }
    }

    /// Removes everything that the engine has added to other firewalls.
    pub(super) async fn withdraw(&self) {
        self.set_http_ports(Vec::new());
        self.shared.traffic.lock().applied = None;
        let mut coexist = self.shared.coexist.lock().await;
        // Findings are cleared only once two passes in a row agree.
        if !coexist.reconcile(&Traffic::default()).await {
            coexist.reconcile(&Traffic::default()).await;
        }
    }

    /// Combines all sources, without the listeners that no other host needs to reach. Returns
    /// `None` if no state is applied.
    fn traffic(&self) -> Option<Traffic> {
        let on_host = self.shared.host_addresses.borrow().clone();
        let has_ipv6 = on_host.iter().any(IpAddr::is_ipv6);
        let addresses = on_host.into_iter().filter_map(|address| match address {
            IpAddr::V4(address) if !address.is_loopback() => Some(address),
            _ => None,
        });
        let addresses = addresses.take(MAX_ADDRESSES).collect();

        let sources = self.shared.traffic.lock();
        let traffic = sources.applied.as_ref()?;
        let http = sources.http_ports.get().iter();
        let http = http.map(|port| Listener::new(Purpose::Http, Protocol::Tcp, *port));
        let own = traffic.listeners.iter().chain(&sources.agent).copied().chain(http);
        let has_peers = !traffic.peers.is_empty();
        let mut listeners = sources.published.listeners(has_ipv6);
        listeners.extend(own.filter(|listener| {
            (has_peers || !listener.is_for_peers()) && listener.is_external(has_ipv6)
        }));
        let kept_ports = sources.kept_ports.clone();
        Some(Traffic { listeners, kept_ports, addresses, ..traffic.clone() })
    }
}

/// Returns the traffic of a desired state, except for the [`PublishedListeners`].
pub(super) fn traffic_of(desired: &Desired, views: &[FirewallModel]) -> Traffic {
    let families = |is_included: fn(&FirewallModel) -> bool| -> Vec<Family> {
        views.iter().filter(|view| is_included(view)).map(|view| view.family).collect()
    };
    let overlay = match desired.is_encrypted() {
        true => Listener::new(Purpose::Cluster, Protocol::Udp, WIREGUARD_PORT),
        false => Listener::new(Purpose::Vxlan, Protocol::Udp, overlay::PORT),
    };
    Traffic {
        families: families(FirewallModel::is_in_use),
        published: families(FirewallModel::has_ports),
        peers: desired.overlay.iter().flat_map(|overlay| overlay.peers.keys().copied()).collect(),
        mirror_ports: views.iter().flat_map(|view| view.mirrors()).map(|(port, _)| *port).collect(),
        listeners: OrdSet::unit(overlay),
        ..Traffic::default()
    }
}
