//! The userspace proxy, which serves what firewall rules cannot: container DNS
//! ([`crate::proxy::dns`]), and published ports for loopback, host processes, IPv6 clients of
//! IPv4-only networks and the PROXY protocol.
//!
//! The proxy is a separate process ([`process`]) that outlives the agent, like a container shim.
//! This module is the agent's side. It opens the listening sockets and keeps a copy of each, so
//! that they stay open if either process exits. It sends the full configuration on every change.

mod config;
pub(crate) mod dns;
pub(crate) mod fd_quota;
mod namespace_sockets;
mod port_claims;
mod process;
mod proxy_protocol;
mod published_ports;
mod reuseport;
mod sockets;
mod splice;
mod supervisor;
mod tcp;
mod udp;
mod udp_socket;
mod unbound_ranges;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use shoal_proxy_process::{DNS_PROXY_ID, Profile};
use tokio::sync::{mpsc, oneshot, watch};

use crate::error::NetworkError;
use crate::model::DNS_PORT;
use crate::model::desired::{Desired, HostPort};
use crate::model::port_holders::Holdings;
use config::{Config, DnsClient, Listeners, Role, encoded};
pub(crate) use namespace_sockets::NamespaceSockets;
use port_claims::Claim;
pub(crate) use port_claims::{PortOutcome, RefusalCause};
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
};
/// Control frame whose payload is a [`dns::DnsConfig`].
const SET_DNS: u8 = b'N';
/// Control frame whose payload is [`Listeners`].
const SET_LISTENERS: u8 = b'P';
/// Control frame that requests the [`dns::DnsCounters`].
const GET_COUNTERS: u8 = b'C';
/// How long to wait for the proxy to acknowledge a configuration. The supervisor restarts a hung
/// proxy independently.
const ACK_TIMEOUT: Duration = Duration::from_secs(10);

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
    /// Host-mode ports by container ID, kept open even while they are not in the desired state.
    claims: BTreeMap<String, Claim>,
    /// Ports that are held without a claim: ingress ports, and those of standalone containers,
    /// which have none between two runs.
    unclaimed: Holdings,
    /// Published ports in the desired state, with their backends.
    ports: BTreeMap<ListenAddr, Backends>,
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
    names: Arc<[u8]>,
    /// Whether a desired state has been applied. Until then, the previous agent's configuration is
    /// left untouched.
    is_configured: bool,
    config: watch::Sender<Arc<Config>>,
    counter_requests: mpsc::Sender<CounterRequest>,
    done: watch::Receiver<u64>,
}

/// A pending confirmation that the proxy has applied the latest configuration.
#[must_use]
pub(crate) struct Acknowledgement {
    number: u64,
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
        let received = self.done.wait_for(|done| *done >= self.number);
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
        Ok(Self {
            setup,
            sockets: Sockets::adopt(inherited),
            reserved: Holdings::default(),
            claims: BTreeMap::new(),
            unclaimed: Holdings::default(),
            ports: BTreeMap::new(),
            unbound: UnboundRanges::default(),
            gateways: BTreeSet::new(),
            dns_fallback_ports: BTreeMap::new(),
            dns_clients: BTreeMap::new(),
            has_remote_backends: false,
            names: Arc::default(),
            is_configured: false,
            config,
            counter_requests,
            done,
        })
    }

    /// Releases the ports claimed by `owner`. Ports in the desired state stay open. Returns whether
    /// any socket was closed.
    pub(crate) fn release(&mut self, owner: &str) -> (bool, Acknowledgement) {
        self.claims.remove(owner);
        (self.close_unused(), self.publish_config())
    }

    /// Applies the desired state and returns which ports their services hold.
    pub(crate) async fn apply(&mut self, desired: &Desired) -> (PortOutcome, Acknowledgement) {
        self.is_configured = true;
        self.update_dns(desired);
        self.prune_claims(desired);
        let mut outcome = self.open_ports(desired);
        if self.close_unused() && !outcome.refusals.is_empty() {
            // Specific and wildcard binds of one port conflict. Retry once the proxy has closed its
            // copy of the old socket.
            self.publish_config().received().await;
            outcome = self.open_ports(desired);
        }
        (outcome, self.publish_config())
    }

    /// Returns the open ports that have no backends.
    pub(crate) fn idle_ports(&self) -> BTreeSet<HostPort> {
        let has_backends = |listen_addr: &ListenAddr| {
            self.ports.get(listen_addr).is_some_and(|backends| !backends.endpoints.is_empty())
        };
        let open = self.sockets.all().map(|(listen_addr, _)| listen_addr);
        let idle = open.filter(|listen_addr| {
            !self.gateways.contains(*listen_addr) && !has_backends(listen_addr)
        });
        idle.map(|listen_addr| listen_addr.port()).collect()
    }

    fn update_dns(&mut self, desired: &Desired) {
        self.gateways.clear();
        self.dns_fallback_ports.clear();
        let mut findings = Vec::new();
        for gateway in desired.networks.iter().flat_map(|one| one.gateways().map(|own| own.addr()))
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
        self.names = encoded(&dns::DnsConfig::from_desired(desired, &self.setup.resolv_conf));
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
        let Self { sockets, claims, ports, gateways, is_configured, .. } = self;
        let claimed: BTreeSet<&ListenAddr> = claims.values().flat_map(Claim::sockets).collect();
        let is_used = |listen_addr: &ListenAddr| {
            ports.contains_key(listen_addr)
                || gateways.contains(listen_addr)
                || claimed.contains(listen_addr)
        };
        *is_configured && sockets.retain(is_used)
    }

    fn publish_config(&self) -> Acknowledgement {
        if self.is_configured {
            let role = |listen_addr: &ListenAddr| match self.gateways.contains(listen_addr) {
                true => Role::Dns,
                false => Role::Port(self.ports.get(listen_addr).cloned().unwrap_or_default()),
            };
            let sockets = self.sockets.all();
            let dns_clients = self.dns_clients.values().map(|(addresses, sockets)| DnsClient {
                addresses: addresses.clone(),
                sockets: sockets.0.iter().map(Socket::id).collect(),
            });
            let listeners = encoded(&Listeners {
                sockets: sockets
                    .map(|(listen_addr, socket)| (socket.id(), role(listen_addr)))
                    .collect(),
                has_remote_backends: self.has_remote_backends,
                devices: self.setup.veth_prefix.clone(),
                dns_clients: dns_clients.collect(),
            });
            self.config.send_if_modified(|config| {
                let is_new = config.names != self.names || config.listeners != listeners;
                if is_new {
                    let sockets = self.sockets.all().map(|(_, socket)| socket.clone());
                    let upstream = self.dns_clients.values().flat_map(|(_, own)| own.0.clone());
                    let (generation, names) = (config.generation + 1, Arc::clone(&self.names));
                    *config = Arc::new(Config {
                        generation,
                        names,
                        listeners,
                        sockets: sockets.chain(upstream).collect(),
                    });
                }
                is_new
            });
        }
        Acknowledgement { number: self.config.borrow().generation, done: self.done.clone() }
    }
}
