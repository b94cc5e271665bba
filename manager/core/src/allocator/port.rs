//! Allocates published ports. Each combination of port, protocol and host address belongs to at
//! most one service.

use shoal_proto::v1::{PortSpec, PublishMode, TaskState};

use crate::store::{Node, Service, Store, Task};

/// Error returned when a port is already published by a service.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("port {port}/{protocol} is already published by service {owner}{}", node_assigned_suffix(*.is_picked))]
pub struct PortInUse {
    /// The published port.
    pub port: u32,
    /// The port's protocol.
    pub protocol: shoal_proto::v1::PortProtocol,
    /// Name of the service that publishes the port.
    pub owner: String,
    /// Whether a node assigned the port dynamically to one of that service's tasks.
    pub is_picked: bool,
}

fn node_assigned_suffix(is_picked: bool) -> &'static str {
    if is_picked { " (assigned dynamically to one of its tasks)" } else { "" }
}

/// Returns the first conflict between `ports` and the ports of services other than `name`. A range
/// only conflicts if all of its ports are in use.
#[must_use]
pub fn find_port_conflict(store: &Store, name: &str, ports: &[PortSpec]) -> Option<PortInUse> {
    let is_explicit = |port: &&PortSpec| (port.published_port, port.published_from) != (0, 0);
    let mut ports = ports.iter().filter(is_explicit).peekable();
    // Fast path: most services publish no ports.
    ports.peek()?;

    let picks = NodeAssignedPorts::from_store(store);
    let conflict = |port: &PortSpec| {
        let mut taken = port.candidates().map(|number| {
            let candidate = PortSpec { published_port: number, ..port.clone() };
            let owner = owner(store, name, &candidate).map(|owner| (owner, false));
            owner.or_else(|| Some((picks.owner(&candidate)?, true)))
        });
        let (owner, is_picked) = taken.next().flatten()?;
        if taken.any(|owner| owner.is_none()) {
            return None;
        }
        let (port, protocol) = (*port.candidates().start(), port.protocol());
        Some(PortInUse { port, protocol, owner: owner.to_owned(), is_picked })
    };

    // Report the port that conflicts, not the start of its range.
    let port = ports.find(|port| conflict(port).is_some())?;
    port.individual_ports().find_map(|port| conflict(&port))
}

/// Host ports that nodes assigned to tasks, with each task's service name. Such a port cannot be
/// published cluster-wide while the task holds it.
struct NodeAssignedPorts<'a>(Vec<(&'a str, &'a PortSpec)>);

impl<'a> NodeAssignedPorts<'a> {
    fn from_store(store: &'a Store) -> Self {
        let tasks = store.tasks_with_assigned_ports().filter(|task| task.holds_resources());
        let picked = tasks
            .flat_map(|task| task.status.ports.iter().map(move |port| (&*task.service_name, port)));
        Self(picked.collect())
    }

    fn owner(&self, port: &PortSpec) -> Option<&'a str> {
        let found = self.0.iter().find(|(_, picked)| picked.conflicts_with(port));
        found.map(|(service, _)| *service)
    }
}

/// Returns the service's ports with unspecified published ports allocated. Host-mode ports stay 0,
/// because each task's node picks them.
pub(crate) fn publish(store: &Store, service: &Service) -> Vec<PortSpec> {
    let mut ports: Vec<PortSpec> = Vec::with_capacity(service.spec.ports.len());
    let mut taken = None;
    for (index, wanted) in service.spec.ports.iter().enumerate() {
        let mut port = wanted.clone();
        if port.published_port == 0 && !port.is_node_assigned() {
            port.published_port = service.allocated_port(index).unwrap_or_else(|| {
                taken.get_or_insert_with(|| TakenPorts::new(store, service)).allocate(wanted)
            });
        }
        ports.push(port);
    }
    ports
}

/// Returns the ports of a new task. A task of an earlier spec version gets that version's host-mode
/// ports.
pub(super) fn for_task(store: &Store, service: &Service, task: &Task) -> Vec<PortSpec> {
    let mut ports = publish(store, service);
    if task.spec_version == service.spec_version {
        return ports;
    }

    let revision =
        store.revisions(service.id).rfind(|revision| revision.spec_version == task.spec_version);
    let earlier = revision.map(|revision| &revision.spec.ports).or_else(|| {
        let allocated =
            store.service_tasks(service.id).filter(|other| other.state() > TaskState::New);
        let same = allocated.filter(|other| other.spec_version == task.spec_version);
        same.max_by_key(|other| other.order()).map(|other| &other.ports)
    });

    ports.retain(|port| port.mode() == PublishMode::Ingress);
    let earlier = earlier.into_iter().flatten();
    ports.extend(earlier.filter(|port| port.mode() == PublishMode::Host).cloned());
    ports
}

/// Returns an agent's port that rules out `port`, and its node. An ingress port must be free on
/// every node, and a host-mode port on at least one.
pub(crate) fn find_agent_port<'a>(
    store: &'a Store,
    port: &PortSpec,
) -> Option<(&'a Node, &'a PortSpec)> {
    let mut found = store.nodes().map(|node| {
        let own = node.description.agent_ports.iter().find(|own| own.overlaps(port))?;
        Some((&**node, own))
    });
    match port.mode() {
        PublishMode::Ingress => found.flatten().next(),
        // The port is ruled out only if every node has a conflict.
        PublishMode::Host => found.next()?.filter(|_| found.all(|conflict| conflict.is_some())),
    }
}

/// Finds free port numbers for one service.
struct TakenPorts<'a> {
    store: &'a Store,
    /// The ports that services publish, nodes assigned or other stacks reserved, sorted by number.
    sorted: Vec<PortSpec>,
    /// The last request for which no number was free, without its container port.
    exhausted: Option<PortSpec>,
}

impl<'a> TakenPorts<'a> {
    fn new(store: &'a Store, service: &Service) -> Self {
        let mut sorted: Vec<PortSpec> = service.published().collect();
        let others = store.services().filter(|other| other.id != service.id);
        sorted.extend(others.flat_map(|other| other.published()));
        let picks = NodeAssignedPorts::from_store(store).0;
        sorted.extend(picks.into_iter().map(|(_, port)| port.clone()));
        sorted.extend(store.reserved_ports(service.stack).map(|(_, port)| port.clone()));
        sorted.sort_by_key(|port| port.published_port);
        Self { store, sorted, exhausted: None }
    }

    /// Takes the lowest free number for `wanted`. Returns 0 if its range is exhausted.
    fn allocate(&mut self, wanted: &PortSpec) -> u32 {
        let request = PortSpec { target_port: 0, ..wanted.clone() };
        if self.exhausted.as_ref() == Some(&request) {
            return 0;
        }
        let Some(number) = self.find_free(wanted) else {
            self.exhausted = Some(request);
            return 0;
        };

        let position = self.sorted.partition_point(|port| port.published_port <= number);
        self.sorted.insert(position, PortSpec { published_port: number, ..wanted.clone() });
        number
    }

    /// Searches the candidates and the sorted ports in one sweep.
    fn find_free(&self, wanted: &PortSpec) -> Option<u32> {
        let (first, last) = wanted.candidates().into_inner();
        let mut candidate = PortSpec { published_port: first, ..wanted.clone() };
        let mut taken = self.sorted.iter().peekable();

        while candidate.published_port <= last {
            match taken.next_if(|port| port.published_port <= candidate.published_port) {
                Some(port) if port.conflicts_with(&candidate) => {
                    candidate.published_port = port.published_ports().end().checked_add(1)?;
                }
                Some(_) => {}
                None if find_agent_port(self.store, &candidate).is_some() => {
                    candidate.published_port += 1;
                }
                None => return Some(candidate.published_port),
            }
        }
        None
    }
}

/// Returns a service other than `name` that holds `port`.
fn owner<'a>(store: &'a Store, name: &str, port: &PortSpec) -> Option<&'a str> {
    let mut holders = store.port_holders(port).map(|holder| holder.spec.name.as_str());
    holders.find(|holder| *holder != name)
}
