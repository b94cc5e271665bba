//! Host port allocation for standalone containers and for task ports that the node chooses. Each
//! port forwards to one container, so it is never allocated twice or when a service publishes it.
//!
//! The managers allocate automatic service ports from 30000-32767, outside the range used here.
//! They also reject an explicit port that a task's status reports as allocated.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use shoal_lock::Mutex;
use shoal_network::{
    Engine, NetworkError, OVERLAY_PORT, PortHolder, PortMode, PortSpan, Protocol, PublishedPort,
};
use shoal_proto::net::WIREGUARD_PORT;
use shoal_proto::net::port::NODE_PORT_RANGE;
use shoal_proto::v1::{PortProtocol, PortSpec, PublishMode};
use tokio::time::{Instant, sleep};

use super::{Assigned, Node, StatusStore};

/// How long to wait for the node to learn that a conflicting service was removed.
const SERVICE_REMOVAL_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// An error from allocating a host port.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PortError {
    #[error("port {port}/{protocol} is already published by {publisher}; choose another")]
    Published { port: u32, protocol: PortProtocol, publisher: Publisher },
    #[error(
        "every port from {from} to {to} is taken: port {target}/{protocol} cannot be published"
    )]
    NoneFree { from: u32, to: u32, target: u32, protocol: PortProtocol },
    #[error(transparent)]
    Network(#[from] NetworkError),
}

/// The owner of a host port.
#[derive(Debug, Clone)]
pub(crate) enum Publisher {
    /// A standalone container or task, by ID.
    Container(String),
    /// A service, by name.
    Service(String),
}

impl fmt::Display for Publisher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Container(id) => write!(f, "container {id}"),
            Self::Service(name) => write!(f, "service {name}"),
        }
    }
}

/// Allocated ports by container ID.
type Allocations = BTreeMap<String, Vec<PortSpec>>;

#[derive(Default)]
pub struct Ports {
    /// The agent's own ports, named by their purpose.
    agent: Vec<PortSpec>,
    allocations: Mutex<Allocations>,
    /// Serializes allocations.
    allocating: shoal_spawn::sync::Mutex<()>,
}

impl Ports {
    /// Restores the ports of unfinished tasks from their saved statuses.
    pub(crate) fn open(statuses: &StatusStore) -> Self {
        let ports = Self::default();
        for task in statuses.tasks() {
            let status = statuses.status(&task).unwrap_or_default();
            if !status.state().is_terminal() {
                ports.insert(&task, status.ports);
            }
        }
        ports
    }

    /// Reserves the agent's own ports, including those that are not open all the time. `listen` is
    /// the address of the cluster port.
    pub(crate) async fn reserve_for_agent(
        &mut self,
        network: &Engine,
        listen: SocketAddr,
        api: Option<SocketAddr>,
        metrics: Option<SocketAddr>,
        registry: Option<SocketAddr>,
    ) {
        network.set_agent_ports(listen, &[api, metrics, registry]);
        let everywhere = |port| Some(SocketAddr::from(([0; 4], port)));

        for (purpose, protocol, address) in [
            ("cluster port", PortProtocol::Tcp, Some(listen)),
            ("overlay network", PortProtocol::Udp, everywhere(OVERLAY_PORT)),
            ("WireGuard tunnel", PortProtocol::Udp, everywhere(WIREGUARD_PORT)),
            ("API port", PortProtocol::Tcp, api),
            ("metrics port", PortProtocol::Tcp, metrics),
            ("registry port", PortProtocol::Tcp, registry),
        ] {
            let Some(address) = address.filter(|address| address.port() != 0) else { continue };
            let spec = PortSpec {
                name: purpose.to_owned(),
                protocol: protocol.into(),
                published_port: address.port().into(),
                host_ip: address.ip().to_string(),
                ..PortSpec::default()
            };
            if let Some(port) = host_port(&spec) {
                network.reserve_port(purpose, &port).await;
            }
            self.agent.push(spec);
        }
    }

    /// Returns the agent's own ports.
    pub fn of_agent(&self) -> &[PortSpec] {
        &self.agent
    }

    /// Returns the ports allocated to a container.
    pub(crate) fn get(&self, owner: &str) -> Vec<PortSpec> {
        self.allocations.lock().get(owner).cloned().unwrap_or_default()
    }

    /// Records ports that a container already has.
    pub(crate) fn insert(&self, owner: &str, ports: Vec<PortSpec>) {
        if !ports.is_empty() {
            self.allocations.lock().insert(owner.to_owned(), ports);
        }
    }

    pub(crate) fn release(&self, owner: &str) {
        self.allocations.lock().remove(owner);
    }

    /// Allocates and binds a container's ports before it starts. A port without a number gets the
    /// first free one in its range. `previous` lists the ports of its previous run, which take
    /// precedence over services created since.
    ///
    /// The caller must call [`Self::release`] and [`shoal_network::Engine::release_ports`], even
    /// after an error.
    ///
    /// # Errors
    ///
    /// Returns an error if a port is in use or a range is exhausted.
    pub(crate) async fn allocate(
        &self,
        node: &Node,
        owner: &str,
        holder: &PortHolder,
        wanted: &[PortSpec],
        previous: &[PortSpec],
    ) -> Result<Vec<PortSpec>, PortError> {
        if wanted.is_empty() {
            return Ok(Vec::new());
        }
        let _guard = self.allocating.lock().await;

        let numbered = || wanted.iter().filter(|port| port.published_port != 0);
        let mut taken = self.wait_until_free(node, owner, wanted, previous).await?;
        let sockets: Vec<PublishedPort> = numbered().filter_map(host_port).collect();
        node.network.claim_ports(owner, holder, &sockets).await?;
        numbered().for_each(|port| taken.add(owner, port));

        let is_unnumbered_udp = |port: &PortSpec| port.published_port == 0 && is_udp(port);
        let udp_flow_ports = match wanted.iter().any(is_unnumbered_udp) {
            true => node.network.udp_source_ports().await,
            false => BTreeSet::new(),
        };

        let mut allocated = Vec::with_capacity(wanted.len());
        for spec in wanted {
            let mut spec = spec.clone();
            if spec.published_port == 0 {
                spec = pick(node, owner, holder, &taken, &udp_flow_ports, &spec).await?;
                taken.add(owner, &spec);
            }
            allocated.push(spec);
        }

        self.insert(owner, allocated.clone());
        Ok(allocated)
    }

    /// Checks that the numbered ports in `wanted` are free, and returns the ports that others use.
    async fn wait_until_free(
        &self,
        node: &Node,
        owner: &str,
        wanted: &[PortSpec],
        previous: &[PortSpec],
    ) -> Result<UsedPorts, PortError> {
        let node_id = node.id.to_string();
        let used =
            |assigned| UsedPorts::by_others(&self.allocations.lock(), assigned, &node_id, owner);
        // With empty assignments, the ports of services are left out.
        let of_containers = used(Arc::default());
        let deadline = Instant::now() + SERVICE_REMOVAL_TIMEOUT;

        loop {
            let taken = used(node.statuses.assignments());
            let checked =
                wanted.iter().filter(|port| port.published_port != 0).try_for_each(|port| {
                    // A port of the previous run takes precedence over services.
                    let is_from_previous_run = previous.iter().any(|old| old.overlaps(port));
                    let rivals = if is_from_previous_run { &of_containers } else { &taken };
                    rivals.check(port)
                });
            match checked {
                Ok(()) => return Ok(taken),
                // The service may just have been removed, before this node was notified.
                Err(PortError::Published { publisher: Publisher::Service(_), .. })
                    if Instant::now() < deadline =>
                {
                    sleep(RETRY_INTERVAL).await;
                }
                Err(error) => return Err(error),
            }
        }
    }
}

/// Binds the first free port in the requested range. Ports that other UDP flows use are tried
/// last rather than excluded, because one container could occupy them all.
async fn pick(
    node: &Node,
    owner: &str,
    holder: &PortHolder,
    taken: &UsedPorts,
    udp_flow_ports: &BTreeSet<u16>,
    wanted: &PortSpec,
) -> Result<PortSpec, PortError> {
    let is_in_use = |spec: &PortSpec| {
        is_udp(spec)
            && u16::try_from(spec.published_port).is_ok_and(|port| udp_flow_ports.contains(&port))
    };
    let unused = taken.free(wanted).filter(|candidate| !is_in_use(candidate));
    for candidate in unused.chain(taken.free(wanted).filter(is_in_use)) {
        match node.network.claim_ports(owner, holder, host_port(&candidate).as_slice()).await {
            Ok(()) => return Ok(candidate),
            // The agent, a task or a host process holds the port.
            Err(NetworkError::PortInUse { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let (from, to) = range(wanted).into_inner();
    Err(PortError::NoneFree { from, to, target: wanted.target_port, protocol: wanted.protocol() })
}

fn is_udp(port: &PortSpec) -> bool {
    port.protocol() == PortProtocol::Udp
}

fn range(wanted: &PortSpec) -> RangeInclusive<u32> {
    match wanted.published_from {
        0 => NODE_PORT_RANGE,
        from => from..=wanted.published_to,
    }
}

/// Host ports published by containers and services. Excludes those of host processes.
struct UsedPorts {
    /// Ports with the IDs of their containers.
    containers: Vec<(String, PortSpec)>,
    assigned: Arc<Assigned>,
    /// ID of this node.
    node: String,
}

impl UsedPorts {
    fn by_others(
        allocations: &Allocations,
        assigned: Arc<Assigned>,
        node: &str,
        owner: &str,
    ) -> Self {
        let mut taken = Self { containers: Vec::new(), assigned, node: node.to_owned() };
        for (id, ports) in allocations.iter().filter(|(id, _)| *id != owner) {
            ports.iter().for_each(|port| taken.add(id, port));
        }
        taken
    }

    fn add(&mut self, owner: &str, port: &PortSpec) {
        self.containers.push((owner.to_owned(), port.clone()));
    }

    fn conflict(&self, wanted: &PortSpec) -> Option<(Publisher, &PortSpec)> {
        if let Some((id, port)) = self.containers.iter().find(|(_, port)| port.overlaps(wanted)) {
            return Some((Publisher::Container(id.clone()), port));
        }
        let (service, port) = self.assigned.publisher(&self.node, wanted)?;
        Some((Publisher::Service(service.name.clone()), port))
    }

    fn check(&self, wanted: &PortSpec) -> Result<(), PortError> {
        let Some((publisher, used)) = self.conflict(wanted) else { return Ok(()) };
        // Both may be ranges. The later start is the first port that they share.
        let port = wanted.published_port.max(used.published_port);
        let protocol = wanted.protocol();
        Err(PortError::Published { port, protocol, publisher })
    }

    /// Returns a copy of `wanted` for each free number in its range.
    fn free(&self, wanted: &PortSpec) -> impl Iterator<Item = PortSpec> {
        let numbers = range(wanted);
        let with = move |number| PortSpec { published_port: number, ..wanted.clone() };
        numbers.map(with).filter(move |candidate| self.conflict(candidate).is_none())
    }
}

/// Converts the port of one container like [`port`], whichever mode the spec names.
pub(crate) fn host_port(spec: &PortSpec) -> Option<PublishedPort> {
    port(spec).map(|port| PublishedPort { mode: PortMode::Host, ..port })
}

/// Converts a port spec for the network engine. Returns `None` if a port number is out of range.
pub(crate) fn port(port: &PortSpec) -> Option<PublishedPort> {
    Some(PublishedPort {
        protocol: match port.protocol() {
            PortProtocol::Tcp => Protocol::Tcp,
            PortProtocol::Udp => Protocol::Udp,
            PortProtocol::Sctp => Protocol::Sctp,
        },
        target: port.target_port.try_into().ok()?,
        published: port.published_port.try_into().ok()?,
        host_ip: port.address(),
        mode: match port.mode() {
            PublishMode::Ingress => PortMode::Ingress,
            PublishMode::Host => PortMode::Host,
        },
        proxy_protocol: port.proxy_protocol,
        span: PortSpan {
            extra: port.extra_ports.try_into().ok()?,
            single_target: port.single_target,
        },
    })
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::assignment_change::Change;
    use shoal_proto::v1::{ServiceFrontend, TaskState, TaskStatus};

    use super::*;

    fn port(published: u32) -> PortSpec {
        PortSpec { target_port: 80, published_port: published, ..PortSpec::default() }
    }

    fn assigned(service: &str, ports: Vec<PortSpec>) -> Arc<Assigned> {
        let service = ServiceFrontend { name: service.to_owned(), ports, ..Default::default() };
        let mut assigned = Assigned::default();
        assigned.apply(Change::Frontend(service));
        Arc::new(assigned)
    }

    fn first(taken: &UsedPorts, wanted: &PortSpec) -> Option<u32> {
        taken.free(wanted).next().map(|port| port.published_port)
    }

    #[test]
    fn skips_ports_of_other_containers_and_services() {
        let allocations = Allocations::from([
            ("own".to_owned(), vec![port(32_768)]),
            ("other".to_owned(), vec![port(32_769)]),
        ]);
        let services = assigned("web", vec![port(32_770), port(0)]);
        let mut taken = UsedPorts::by_others(&allocations, services, "node", "own");
        assert_eq!(first(&taken, &port(0)), Some(32_768), "the owner's previous port is reusable");
        taken.add("own", &port(32_768));
        assert_eq!(
            first(&taken, &port(0)),
            Some(32_771),
            "the owner now uses 32768 for another port"
        );
        let udp = PortSpec { protocol: PortProtocol::Udp.into(), ..port(0) };
        assert_eq!(first(&taken, &udp), Some(32_768));
        let error = taken.check(&port(32_770)).unwrap_err().to_string();
        assert_eq!(error, "port 32770/tcp is already published by service web; choose another");
        let error = taken.check(&port(32_769)).unwrap_err().to_string();
        assert!(error.contains("by container other;"), "{error}");
    }

    #[test]
    fn picks_first_free_port_in_range() {
        let allocations = Allocations::from([("other".to_owned(), vec![port(8000)])]);
        let wanted = |to| PortSpec { published_from: 8000, published_to: to, ..port(0) };
        let taken = UsedPorts::by_others(&allocations, Arc::default(), "node", "own");
        let free =
            |to| -> Vec<u32> { taken.free(&wanted(to)).map(|port| port.published_port).collect() };
        assert_eq!((free(8002), free(8000)), (vec![8001, 8002], vec![]));
    }

    #[test]
    fn restores_task_ports_after_restart() {
        let dir = tempfile::tempdir().unwrap();
        let records = |name: &str| {
            let directory = dir.path().join(name);
            crate::node::StateFiles::open(directory.clone(), directory.join("spare")).unwrap()
        };
        let statuses = StatusStore::open(records("own"), records("tasks")).unwrap();
        for (task, state) in [("runs", TaskState::Running), ("ended", TaskState::Failed)] {
            let ports = vec![port(32_768)];
            let status = TaskStatus { state: state.into(), ports, ..TaskStatus::default() };
            statuses.save_status(task, &status).unwrap();
        }
        let ports = Ports::open(&statuses);
        assert_eq!((ports.get("runs"), ports.get("ended")), (vec![port(32_768)], vec![]));
        ports.release("runs");
        assert_eq!(ports.get("runs"), vec![]);
    }
}
