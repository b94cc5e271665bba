//! The node's proxy serves packets where the kernel's rules can't: names for containers ([`crate::proxy::dns`]);
//! published ports on loopback, for the node's own processes and for IPv6 clients of networks without it; and
//! those whose connections begin with a header.
//!
//! It is a process of its own that outlives the agent, as containers' shims do ([`process`] is its side). Here
//! is the agent's: it opens the listening sockets, holds each beside the process, so that none is closed when
//! either ends, and tells the process all that it goes by, whole at each change.

mod config;
mod control_conn;
pub(crate) mod dns;
pub(crate) mod fd_quota;
mod pid_file;
mod privileges;
mod process;
mod protocol;
mod proxy_protocol;
mod published_ports;
mod reuseport;
mod sockets;
mod splice;
mod supervisor;
mod tcp;
mod udp;
mod udp_socket;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::DirBuilder;
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::error::NetworkError;
use crate::kernel::port_owner::owner;
use crate::model::DNS_PORT;
use crate::model::desired::{Desired, OwnPort, PortMode, Protocol, PublishedPort};
use config::{Config, Fronts, Role, encoded};
pub use process::run_if_proxy;
use published_ports::Choice;
use sockets::{Place, Sockets};
use supervisor::Keeper;
pub(crate) use udp_socket::sender;

const OWN_PROGRAM: &str = "/proc/self/exe";
/// `argv[0]` of the process.
const NAME: &str = "shoal-proxy";
/// Whoever waits for the process to know something goes on after this: it starts anew by itself.
const PATIENCE: Duration = Duration::from_secs(10);

/// What a proxy works with.
#[derive(Clone)]
pub(crate) struct Setup {
    /// What its process executes.
    pub(crate) program: PathBuf,
    /// A folder of its own, gone after a reboot.
    pub(crate) dir: PathBuf,
    /// Where the host's resolvers stand.
    pub(crate) resolv_conf: PathBuf,
    /// What the names of containers' devices begin with.
    pub(crate) devices: String,
}

/// The agent's side.
pub(crate) struct Proxy {
    setup: Setup,
    sockets: Sockets,
    /// Ports that are held for somebody, also while the desired state does not lead there.
    claims: BTreeMap<String, BTreeSet<Place>>,
    /// Ports of the desired state.
    ports: BTreeMap<Place, Choice>,
    /// Where names are answered.
    gateways: BTreeSet<Place>,
    /// The ports for it at gateways where somebody else has the usual one; none: nowhere.
    moved: BTreeMap<IpAddr, Option<u16>>,
    /// Ports lead to containers of other nodes.
    leads_elsewhere: bool,
    names: Arc<[u8]>,
    /// A state was applied: until then everything stays as the agent before this one has left it.
    is_settled: bool,
    config: watch::Sender<Arc<Config>>,
    done: watch::Receiver<u64>,
}

/// That the process goes by what it was told last, which it may not yet.
#[must_use]
pub(crate) struct Acknowledgement {
    number: u64,
    done: watch::Receiver<u64>,
}

impl Acknowledgement {
    /// Waits for it.
    pub(crate) async fn received(mut self) {
        let received = self.done.wait_for(|done| *done >= self.number);
        if tokio::time::timeout(PATIENCE, received).await.is_err() {
            tracing::error!("the proxy does not answer: it knows nothing of the last changes yet");
        }
    }
}

impl Proxy {
    /// Takes over what an agent before this one has left.
    ///
    /// # Errors
    /// Its folder can't be made, or the agent's program can't be looked at.
    pub(crate) async fn open(setup: Setup) -> Result<Self, NetworkError> {
        // Who gets at the process's socket tells it where connections go.
        let made = DirBuilder::new().recursive(true).mode(0o700).create(&setup.dir);
        made.map_err(NetworkError::io(&setup.dir))?;
        // Each socket is a file of the agent's too.
        fd_quota::limit();
        let (config, hears) = watch::channel(Arc::default());
        let (does, done) = watch::channel(0);
        let version = pid_file::own_version().map_err(NetworkError::io(Path::new(OWN_PROGRAM)))?;
        let (keeper, left) = Keeper::find(setup.clone(), hears, does, version).await;
        tokio::spawn(keeper.run());
        Ok(Self {
            setup,
            sockets: Sockets::take_over(left),
            claims: BTreeMap::new(),
            ports: BTreeMap::new(),
            gateways: BTreeSet::new(),
            moved: BTreeMap::new(),
            leads_elsewhere: false,
            names: Arc::default(),
            is_settled: false,
            config,
            done,
        })
    }

    /// Opens ports for a task that is about to start, or finds who has them.
    pub(crate) fn claim(
        &mut self,
        owner: &str,
        ports: &[PublishedPort],
    ) -> Result<(), NetworkError> {
        let claimed = self.claim_more(owner, ports);
        if claimed.is_err() {
            // Nobody waits for what was open for a moment.
            let _ = self.release(owner);
        }
        claimed
    }

    /// The same beside what it has claimed: a refusal leaves that as it is.
    pub(crate) fn claim_more(
        &mut self,
        owner: &str,
        ports: &[PublishedPort],
    ) -> Result<(), NetworkError> {
        for port in ports.iter().filter(|port| port.published != 0) {
            let opened = match self.listen(port) {
                // Who had it before goes when the desired state says so.
                Err(error)
                    if error.kind() == io::ErrorKind::AddrInUse && self.is_open_elsewhere(port) =>
                {
                    None
                }
                opened => opened.map_err(|error| refusal(port, error))?,
            };
            // One that all nodes open is the desired state's, which may change it while its tasks run.
            if let Some(place) = opened.filter(|_| port.mode == PortMode::Host) {
                self.claims.entry(owner.to_owned()).or_default().insert(place);
            }
        }
        // Until they lead somewhere, who connects is told so at once.
        let _ = self.tell();
        Ok(())
    }

    /// At another address it is open for somebody, and so no program of the host's has it.
    fn is_open_elsewhere(&self, port: &PublishedPort) -> bool {
        let mut open = self.sockets.all().filter(|(place, _)| !self.gateways.contains(*place));
        open.any(|(place, _)| place.is_port(port.protocol, port.published))
    }

    /// Gives claimed ports up; those that the desired state has stay open. Whether any is closed now.
    pub(crate) fn release(&mut self, owner: &str) -> (bool, Acknowledgement) {
        self.claims.remove(owner);
        (self.close_unused(), self.tell())
    }

    /// Follows the desired state; returns what could not be opened.
    pub(crate) async fn apply(
        &mut self,
        desired: &Desired,
    ) -> (Vec<NetworkError>, Acknowledgement) {
        self.is_settled = true;
        self.follow_names(desired);
        let mut errors = self.open_ports(desired);
        self.correct_claims(desired);
        if self.close_unused() && !errors.is_empty() {
            // A port at one address and the same at all can't be open together. The process had the one before open too.
            self.tell().received().await;
            errors = self.open_ports(desired);
        }
        (errors, self.tell())
    }

    /// Ports that are open and lead nowhere.
    pub(crate) fn idle_ports(&self) -> BTreeSet<OwnPort> {
        let leads = |place: &Place| {
            self.ports.get(place).is_some_and(|choice| !choice.endpoints.is_empty())
        };
        let open = self.sockets.all().map(|(place, _)| place);
        let idle = open.filter(|place| !self.gateways.contains(*place) && !leads(place));
        idle.map(|place| place.port()).collect()
    }

    /// Where the state leads to somebody, it says which ports that has: they may have changed since it started.
    fn correct_claims(&mut self, desired: &Desired) {
        let Self { claims, ports, .. } = self;
        let endpoints = desired.services.iter().flat_map(|service| &service.endpoints);
        for endpoint in endpoints.filter(|endpoint| endpoint.local) {
            if let Some(claimed) = claims.get_mut(&endpoint.task) {
                claimed.retain(|place| ports.contains_key(place));
            }
        }
    }

    fn follow_names(&mut self, desired: &Desired) {
        self.gateways.clear();
        let before = std::mem::take(&mut self.moved);
        for gateway in desired.networks.iter().flat_map(|one| one.both(one.gateway)) {
            let port = match self.sockets.listen_for_names(gateway) {
                Ok(port) => {
                    self.gateways.extend(Place::for_names((gateway, port).into()));
                    Some(port)
                }
                Err(error) => {
                    // It is tried again and again.
                    if before.get(&gateway) != Some(&None) {
                        tracing::error!(%gateway, %error, "nobody answers names on its network yet");
                    }
                    None
                }
            };
            if port != Some(DNS_PORT) {
                self.moved.insert(gateway, port);
            }
        }
        self.names = encoded(&dns::Names::of(desired, &self.setup.resolv_conf));
    }

    /// Gateways that have not the usual port for names, each with the one that it has, if any.
    pub(crate) fn moved(&self) -> &BTreeMap<IpAddr, Option<u16>> {
        &self.moved
    }

    /// Ends the process, and what clients have open by it.
    pub(crate) async fn end(&mut self) {
        self.claims.clear();
        let (_, acknowledgement) = self.apply(&Desired::default()).await;
        acknowledgement.received().await;
        pid_file::end_all(&self.setup.dir).await;
    }

    fn open_ports(&mut self, desired: &Desired) -> Vec<NetworkError> {
        self.ports.clear();
        let mut errors = Vec::new();
        let own_ports = desired.own_ports();
        for service in &desired.services {
            for port in service.ports.iter().filter(|port| port.published != 0) {
                let addresses = service.targets(port);
                if port.mode == PortMode::Host && addresses.is_empty() {
                    continue;
                }
                if !port.is_free(&own_ports) {
                    errors.push(taken(port, desired.publisher_here(port)));
                    continue;
                }
                let sockets = addresses.iter().map(|(_, address)| (*address, port.target).into());
                let choice = Choice {
                    endpoints: sockets.collect(),
                    sticky: service.sticky,
                    proxy_protocol: port.proxy_protocol,
                };
                match self.listen(port) {
                    Ok(Some(place)) => drop(self.ports.insert(place, choice)),
                    Ok(None) => {}
                    Err(error) => errors.push(refusal(port, error)),
                }
            }
        }
        let here = desired.containers.iter().flat_map(|container| &container.attachments);
        let here: BTreeSet<IpAddr> = here.map(|attachment| attachment.address.into()).collect();
        let mut targets = self.ports.values().flat_map(|choice| &choice.endpoints);
        self.leads_elsewhere = targets.any(|one| !here.contains(&one.ip()));
        errors
    }

    /// None for what the process has no part in.
    fn listen(&mut self, port: &PublishedPort) -> io::Result<Option<Place>> {
        // The firewall alone serves SCTP.
        if port.protocol == Protocol::Sctp {
            return Ok(None);
        }
        match self.sockets.listen(port.protocol, port.host_ip, port.published) {
            // A service's port at one address is open on the node that has the address, wherever its tasks are.
            Err(error)
                if error.kind() == io::ErrorKind::AddrNotAvailable
                    && port.mode == PortMode::Ingress =>
            {
                Ok(None)
            }
            opened => opened.map(Some),
        }
    }

    /// Whether there was anything to close.
    fn close_unused(&mut self) -> bool {
        let Self { sockets, claims, ports, gateways, is_settled, .. } = self;
        let is_used = |place: &Place| {
            ports.contains_key(place)
                || gateways.contains(place)
                || claims.values().any(|claimed| claimed.contains(place))
        };
        *is_settled && sockets.retain(is_used)
    }

    fn tell(&self) -> Acknowledgement {
        if self.is_settled {
            let role = |place: &Place| match self.gateways.contains(place) {
                true => Role::Names,
                false => Role::Port(self.ports.get(place).cloned().unwrap_or_default()),
            };
            let sockets = self.sockets.all();
            let fronts = encoded(&Fronts {
                sockets: sockets.map(|(place, socket)| (socket.id(), role(place))).collect(),
                leads_elsewhere: self.leads_elsewhere,
                devices: self.setup.devices.clone(),
            });
            self.config.send_if_modified(|config| {
                let is_new = config.names != self.names || config.fronts != fronts;
                if is_new {
                    let sockets = self.sockets.all().map(|(_, socket)| socket.clone());
                    let (number, names) = (config.number + 1, Arc::clone(&self.names));
                    *config =
                        Arc::new(Config { number, names, fronts, sockets: sockets.collect() });
                }
                is_new
            });
        }
        Acknowledgement { number: self.config.borrow().number, done: self.done.clone() }
    }
}

/// With who has it, which takes a look at all processes.
fn refusal(port: &PublishedPort, source: io::Error) -> NetworkError {
    let PublishedPort { protocol, published, host_ip, .. } = *port;
    match source.kind() {
        io::ErrorKind::AddrInUse => taken(port, owner(protocol, published)),
        _ => NetworkError::Port { port: published, protocol, address: host_ip, source },
    }
}

fn taken(port: &PublishedPort, owner: Option<String>) -> NetworkError {
    let PublishedPort { protocol, published, host_ip, .. } = *port;
    NetworkError::PortTaken { port: published, protocol, address: host_ip, owner }
}
