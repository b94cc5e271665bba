//! The userspace proxy, which serves what firewall rules cannot: container DNS
//! ([`crate::proxy::dns`]), and published ports for loopback, host processes, IPv6 clients of
//! IPv4-only networks and the PROXY protocol.
//!
//! The proxy is a separate process ([`process`]) that outlives the agent, like a container shim.
//! This module is the agent's side. It opens the listening sockets and keeps a copy of each, so
//! that they stay open if either process exits. It sends the full configuration when it connects
//! to a proxy, and then only the changes.

mod config;
pub(crate) mod dns;
pub(crate) mod fd_quota;
mod namespace_sockets;
mod port_claims;
mod port_grants;
mod port_requests;
mod process;
mod proxy_protocol;
mod published_ports;
mod relay_source;
mod reuseport;
mod sockets;
mod splice;
mod supervisor;
mod tcp;
#[cfg(test)]
mod testing;
mod udp;
mod udp_socket;
mod unbound_ranges;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use shoal_proxy_process::{DNS_PROXY_ID, Profile};
use shoal_spawn::sync::Modify as _;
use tokio::sync::{mpsc, oneshot, watch};

use crate::error::NetworkError;
use crate::model::DNS_PORT;
use crate::model::collections::{CountedSet, OrdMap, OrdSet, set_entry};
use crate::model::desired::{Desired, HostPort, HostPorts, PublishedPort};
use crate::model::port_holders::Holdings;
use config::{Config, DnsClient, Role, Settings};
pub(crate) use namespace_sockets::NamespaceSockets;
use port_claims::Claim;
pub(crate) use port_grants::{PortOutcome, RefusalCause};
use port_requests::Requests;
pub use process::run_if_proxy;
use published_ports::Backends;
use sockets::{ListenAddr, Socket, Sockets};
use supervisor::{CounterRequest, Supervisor};
pub(crate) use udp_socket::to_socket_addr;
use unbound_ranges::UnboundRanges;

/// The seccomp profile forbids exec and namespace creation, and allows only IP, Unix and netlink
/// sockets. Other system calls fail with ENOSYS, which libraries handle gracefully.
const PROFILE: Profile = Profile {
    name: "shoal-proxy",
    id: DNS_PROXY_ID,
    seccomp: include_str!("proxy/seccomp.json"),
    is_oom_protected: true,
    configures_network: false,
};
/// Control frame whose payload is a [`dns::DnsUpdate`].
const SET_DNS: u8 = b'N';
/// Control frame whose payload is a [`config::ListenerUpdate`].
const SET_LISTENERS: u8 = b'P';
/// Control frame that requests the [`dns::DnsCounters`].
const GET_COUNTERS: u8 = b'C';
/// How long to wait for the proxy to acknowledge a configuration. The supervisor restarts a hung
/// proxy independently.
const ACK_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before a port whose socket has just been closed is bound again.
const REBIND_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum number of such attempts, after which the port counts as used by another process.
const MAX_REBINDS: u32 = 25;

/// Options for starting the proxy.
#[derive(Clone)]
pub(crate) struct ProxyOptions {
    /// Executable of the proxy process.
    pub(crate) program: PathBuf,
    /// Private runtime directory. Must not survive a reboot.
    pub(crate) dir: PathBuf,
    /// Path to the host's resolv.conf.
    pub(crate) resolv_conf: PathBuf,
    /// Name prefix of the containers' veth interfaces.
    pub(crate) veth_prefix: String,
}

/// The agent's handle to the proxy.
pub(crate) struct Proxy {
    setup: ProxyOptions,
    sockets: Sockets,
    /// The agent's own ports.
    reserved: Holdings,
    /// The ports of mirrored volumes, which are reserved too.
    mirror_ports: Vec<PublishedPort>,
    /// Host-mode ports by container ID, kept open even while they are not in the desired state.
    claims: BTreeMap<String, Claim>,
    /// Ports that are held without a claim: ingress ports, and those of standalone containers,
    /// which have none between two runs.
    unclaimed: Holdings,
    requests: Requests,
    /// Published ports in the desired state, with their backends.
    ports: BTreeMap<ListenAddr, Arc<Backends>>,
    /// Addresses of the backends in `ports`.
    backend_addresses: CountedSet<IpAddr>,
    /// See [`PortOutcome::forwarded`].
    forwarded: OrdSet<HostPorts>,
    /// The sockets of the last published configuration, with their roles.
    listeners: OrdMap<ListenAddr, (Socket, Role)>,
    /// The ports in `listeners` that have no backends.
    idle_ports: OrdSet<HostPort>,
    unbound: UnboundRanges,
    /// DNS listening addresses.
    gateways: BTreeSet<ListenAddr>,
    /// Fallback DNS port of each gateway whose default port is in use. `None` if no port could be
    /// opened.
    dns_fallback_ports: BTreeMap<IpAddr, Option<u16>>,
    /// Addresses and upstream sockets of the containers that have their own, by container ID.
    dns_clients: BTreeMap<String, (Vec<IpAddr>, NamespaceSockets)>,
    /// Whether any port forwards to a container on another node.
    has_remote_backends: bool,
    /// The last applied state. Until there is one, the previous agent's configuration is left
    /// untouched.
    desired: Option<Arc<Desired>>,
    config: watch::Sender<Arc<Config>>,
    counter_requests: mpsc::Sender<CounterRequest>,
    /// The latest generation of `config` that the proxy has applied.
    done: watch::Receiver<u64>,
}

/// A pending confirmation that the proxy has applied the latest configuration.
#[must_use]
pub(crate) struct Acknowledgement {
    /// The generation of the configuration to wait for.
    generation: u64,
    done: watch::Receiver<u64>,
}

impl Acknowledgement {
    /// Waits for the confirmation. Logs an error on timeout.
    pub(crate) async fn received(self) {
        if let Err(error) = self.required().await {
            tracing::error!(%error, "cannot update the proxy");
        }
    }

    /// Waits for the confirmation. Returns an error on timeout.
    pub(crate) async fn required(mut self) -> Result<(), NetworkError> {
        let received = self.done.wait_for(|done| *done >= self.generation);
        tokio::time::timeout(ACK_TIMEOUT, received)
            .await
            .map(drop)
            .map_err(|_| NetworkError::ProxyTimeout)
    }
}

impl Proxy {
    /// Starts the supervisor and adopts the process and sockets of a previous agent.
    ///
    /// # Errors
    ///
    /// Returns an error if the runtime directory cannot be created or the agent's executable cannot
    /// be inspected.
    pub(crate) async fn open(setup: ProxyOptions) -> Result<Self, NetworkError> {
        // Raise the descriptor limit, because the agent also holds every listening socket.
        fd_quota::raise_fd_limit();
        let (config, config_rx) = watch::channel(Arc::default());
        let (done_tx, done) = watch::channel(0);
        let adopted = Supervisor::adopt(&setup, config_rx, done_tx).await;
        let (supervisor, inherited) = adopted.map_err(NetworkError::io(&setup.dir))?;
        let (counter_requests, requests) = mpsc::channel(1);
        shoal_spawn::task(supervisor.run(requests));
        Ok(Self::new(setup, Sockets::adopt(inherited), config, counter_requests, done))
    }

    fn new(
        setup: ProxyOptions,
        sockets: Sockets,
        config: watch::Sender<Arc<Config>>,
        counter_requests: mpsc::Sender<CounterRequest>,
        done: watch::Receiver<u64>,
    ) -> Self {
        Self {
            setup,
            sockets,
            reserved: Holdings::default(),
            mirror_ports: Vec::new(),
            claims: BTreeMap::new(),
            unclaimed: Holdings::default(),
            requests: Requests::default(),
            ports: BTreeMap::new(),
            backend_addresses: CountedSet::default(),
            forwarded: OrdSet::new(),
            listeners: OrdMap::new(),
            idle_ports: OrdSet::new(),
            unbound: UnboundRanges::default(),
            gateways: BTreeSet::new(),
            dns_fallback_ports: BTreeMap::new(),
            dns_clients: BTreeMap::new(),
            has_remote_backends: false,
            desired: None,
            config,
            counter_requests,
            done,
        }
    }

    /// Applies the desired state and returns which ports their services hold.
    pub(crate) async fn apply(&mut self, desired: &Desired) -> (PortOutcome, Acknowledgement) {
        let before = self.desired.replace(Arc::new(desired.clone()));
        let have_networks_changed = before.is_none_or(|before| before.networks != desired.networks);
        let lacks_dns_port = self.dns_fallback_ports.values().any(Option::is_none);
        if have_networks_changed || lacks_dns_port {
            self.open_gateways(desired);
        }

        self.requests.update(&desired.services);
        self.reserve_mirror_ports(desired.overlay.as_ref());
        self.prune_claims();
        let mut outcome = self.open_ports();
        let has_closed = self.close_unused();
        if has_closed && !outcome.refusals.is_empty() {
            outcome = self.reopen_ports().await;
        }

        let attachments = desired.containers.iter().flat_map(|container| &container.attachments);
        let local_addresses: BTreeSet<IpAddr> =
            attachments.map(|attachment| attachment.address.into()).collect();
        self.has_remote_backends =
            self.backend_addresses.iter().any(|address| !local_addresses.contains(address));
        (outcome, self.publish_config())
    }

    /// Opens the ports again once the closed sockets are gone, because specific and wildcard binds of
    /// one port conflict.
    async fn reopen_ports(&mut self) -> PortOutcome {
        let published = self.listeners.keys().copied();
        let closed = Vec::from_iter(published.filter(|listen_addr| !self.sockets.has(listen_addr)));
        self.publish_config().received().await;

        // A child process that is just starting has a copy of each socket until its exec.
        let mut outcome = self.open_ports();
        for _ in 0..MAX_REBINDS {
            let may_be_own_socket = outcome.refusals.iter().any(|refusal| {
                matches!(refusal.cause, RefusalCause::Bind(_))
                    && closed.iter().any(|listen_addr| listen_addr.overlaps(&refusal.port))
            });
            if !may_be_own_socket {
                break;
            }
            tokio::time::sleep(REBIND_INTERVAL).await;
            outcome = self.open_ports();
        }
        outcome
    }

    /// Returns the open ports that have no backends.
    pub(crate) fn idle_ports(&self) -> OrdSet<HostPort> {
        self.idle_ports.clone()
    }

    /// Opens the DNS sockets on every gateway, and reports failures as findings.
    fn open_gateways(&mut self, desired: &Desired) {
        let before = std::mem::take(&mut self.gateways);
        self.dns_fallback_ports.clear();
        let mut findings = Vec::new();

        for gateway in
            desired.networks.iter().flat_map(|network| network.gateways().map(|net| net.addr()))
        {
            let port = match self.sockets.listen_dns(gateway) {
                Ok(port) => {
                    self.gateways.extend(ListenAddr::for_dns((gateway, port).into()));
                    Some(port)
                }
                Err(error) => {
                    findings.push(shoal_findings::HostCheck::Network.error(
                        format!("cannot listen for DNS queries on {gateway}: {error}"),
                        "find the program that uses the address with \"ss -lnup\", and stop it",
                    ));
                    None
                }
            };
            if port != Some(DNS_PORT) {
                self.dns_fallback_ports.insert(gateway, port);
            }
        }

        shoal_findings::set("dns-sockets", findings);
        self.sockets.unsettled.extend(before.symmetric_difference(&self.gateways));
    }

    /// Returns the gateways that do not use the default DNS port, each with its fallback port, if
    /// any.
    pub(crate) fn dns_fallback_ports(&self) -> &BTreeMap<IpAddr, Option<u16>> {
        &self.dns_fallback_ports
    }

    /// Sets or removes a container's addresses and the sockets for its upstream DNS queries.
    pub(crate) fn set_dns_client(
        &mut self,
        container: &str,
        client: Option<(Vec<IpAddr>, NamespaceSockets)>,
    ) -> Acknowledgement {
        match client {
            Some(client) => self.dns_clients.insert(container.to_owned(), client),
            None => self.dns_clients.remove(container),
        };
        self.publish_config()
    }

    /// Requests the DNS counters. The receiver fails if the proxy is not running or is busy.
    pub(crate) fn dns_counters(&self) -> oneshot::Receiver<dns::DnsCounters> {
        let (reply, response) = oneshot::channel();
        let _ = self.counter_requests.try_send(reply);
        response
    }

    /// Stops all proxy processes and closes their client connections.
    pub(crate) async fn shutdown(&mut self) {
        self.claims.clear();
        self.dns_clients.clear();
        let (_, acknowledgement) = self.apply(&Desired::default()).await;
        acknowledgement.received().await;
        shoal_proxy_process::kill_all(&self.setup.dir).await;
    }

    /// Closes unused sockets and returns whether there were any.
    fn close_unused(&mut self) -> bool {
        let Self { sockets, claims, ports, gateways, desired, .. } = self;
        let claimed: BTreeSet<&ListenAddr> = claims.values().flat_map(Claim::sockets).collect();
        let is_used = |listen_addr: &ListenAddr| {
            ports.contains_key(listen_addr)
                || gateways.contains(listen_addr)
                || claimed.contains(listen_addr)
        };
        // Until the first apply, the previous agent's sockets stay open.
        desired.is_some() && sockets.retain(is_used)
    }

    /// Updates `listeners` and `idle_ports` for the unsettled sockets.
    fn assign_roles(&mut self) {
        for listen_addr in std::mem::take(&mut self.sockets.unsettled) {
            let socket = self.sockets.get(&listen_addr).cloned();
            let listener = socket.map(|socket| {
                if self.gateways.contains(&listen_addr) {
                    (socket, Role::Dns)
                } else if let Some(backends) = self.ports.get(&listen_addr) {
                    (socket, Role::Port(Arc::clone(backends)))
                } else {
                    // Only a claim can keep this socket open, so check it again next time.
                    self.sockets.unsettled.insert(listen_addr);
                    (socket, Role::Port(Arc::default()))
                }
            });

            let is_idle = matches!(&listener, Some((_, Role::Port(to))) if to.endpoints.is_empty());
            let was_idle = self.idle_ports.contains(&listen_addr.port());
            if is_idle && !was_idle {
                self.idle_ports.insert(listen_addr.port());
            } else if was_idle && !is_idle {
                self.idle_ports.remove(&listen_addr.port());
            }
            set_entry(&mut self.listeners, &listen_addr, listener);
        }
    }

    /// Hands a snapshot to the supervisor, which sends the proxy what has changed.
    fn publish_config(&mut self) -> Acknowledgement {
        if let Some(desired) = self.desired.clone() {
            self.assign_roles();
            let dns_clients = self.dns_clients.values().map(|(addresses, sockets)| DnsClient {
                addresses: addresses.clone(),
                sockets: sockets.0.iter().map(Socket::id).collect(),
            });
            let settings = Settings {
                has_remote_backends: self.has_remote_backends,
                devices: self.setup.veth_prefix.clone(),
                dns_clients: dns_clients.collect(),
            };

            self.config.modify_if(|config| {
                let is_new = !Arc::ptr_eq(&config.desired, &desired)
                    || config.listeners != self.listeners
                    || config.settings != settings;
                if is_new {
                    let upstream = self.dns_clients.values().flat_map(|(_, sockets)| &sockets.0);
                    *config = Arc::new(Config {
                        generation: config.generation + 1,
                        desired,
                        listeners: self.listeners.clone(),
                        upstream: upstream.map(|socket| (socket.id(), socket.clone())).collect(),
                        settings,
                    });
                }
                is_new
            });
        }

        Acknowledgement { generation: self.config.borrow().generation, done: self.done.clone() }
    }
}
