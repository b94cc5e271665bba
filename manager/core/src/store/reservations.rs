//! Lasting ownership of host names and published ports.
//!
//! A service's claims end with its spec. The store then reserves them for the service's stack,
//! for every writer, and rejects the claims of other stacks. A reservation ends when the
//! stack uses it again, when the stack is removed, or when an admin releases it.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use shoal_proto::v1::{PortSpec, PublishMode, StackReservations, TaskState};
use shoal_proto::{ServiceId, StackId};

use super::{
    Claim, Conflict, Event, Key, Object, Revision, Service, Stack, Store, Task, cluster_protocol,
    hosts_overlap,
};

/// The range from which nodes pick host-mode ports by default.
const NODE_PORT_RANGE: RangeInclusive<u32> = 32_768..=60_999;

/// A host name or port that belongs to another stack.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{name} belongs to stack {stack}, which used it earlier; an admin can release it (\"ctl stack \
     release {stack} {quote}{name}{quote}\")",
    quote = if .name.contains('*') { "'" } else { "" }
)]
pub struct Reserved {
    /// The reservation, such as `shop.example.com` or `8080/tcp`.
    pub name: String,
    /// Name of the owner.
    pub stack: String,
}

impl Service {
    /// Returns the ports that are not assigned automatically, in the form of reservations.
    pub(crate) fn chosen_ports(&self) -> impl Iterator<Item = PortSpec> {
        let ports = self.spec.ports.iter().filter(|_| !self.removing);
        ports.filter(|port| port.chosen_ports().is_some()).map(|port| PortSpec {
            target_port: 0,
            name: String::new(),
            proxy_protocol: false,
            single_target: false,
            ..port.clone()
        })
    }
}

impl Store {
    /// Returns the stacks other than `own_stack` whose reservations are in effect.
    fn reserving_stacks(&self, own_stack: Option<StackId>) -> impl Iterator<Item = &Arc<Stack>> {
        self.stacks().filter(move |stack| !stack.removing && Some(stack.id) != own_stack)
    }

    /// Returns the numbered ports that stacks other than `own_stack` have reserved. A range to
    /// pick from excludes only deployers, as it does while it is in use.
    pub(crate) fn reserved_ports(
        &self,
        own_stack: Option<StackId>,
    ) -> impl Iterator<Item = (&Arc<Stack>, &PortSpec)> {
        let stacks = self.reserving_stacks(own_stack);
        let all =
            stacks.flat_map(|stack| stack.reserved.ports.iter().map(move |port| (stack, port)));
        all.filter(|(_, port)| port.published_port != 0)
    }

    /// Narrows the default range of a task's node-assigned ports to its largest part without ports
    /// of other stacks. A node knows only the ports that are in use.
    pub(crate) fn avoid_owned_ports(&self, service: ServiceId, ports: &mut [PortSpec]) {
        let own_stack = self.service(service).and_then(|service| service.stack);
        for port in
            ports.iter_mut().filter(|port| port.is_node_assigned() && port.published_from == 0)
        {
            let owned = self.reserving_stacks(own_stack).flat_map(|stack| {
                let used = self.stack_services(stack.id).flat_map(|other| other.chosen_ports());
                used.chain(stack.reserved.ports.iter().cloned())
            });
            let owned = owned.filter(|other| other.protocol == port.protocol);
            let owned: Vec<_> = owned.filter_map(|other| other.chosen_ports()).collect();
            let free = subtract_ranges(NODE_PORT_RANGE, &owned).into_iter();
            let largest = free.max_by_key(|range| range.end() - range.start());
            if let Some(range) = largest.filter(|range| *range != NODE_PORT_RANGE) {
                (port.published_from, port.published_to) = range.into_inner();
            }
        }
    }

    /// Returns the first reservation of another stack that `service` claims, unless the service's
    /// stored version already does. `owner` is the [`Self::host_owner`], which may not be stored yet.
    pub(crate) fn reservation_conflict(
        &self,
        service: &Service,
        owner: &str,
    ) -> Option<(Claim, StackId, Reserved)> {
        self.conflict_since(self.service(service.id).map(|old| &**old), service, owner)
    }

    /// Returns the first port or route that `new` claims in addition to `old` and that another
    /// stack has reserved: the claim, that stack and the error for the user.
    fn conflict_since(
        &self,
        old: Option<&Service>,
        new: &Service,
        owner: &str,
    ) -> Option<(Claim, StackId, Reserved)> {
        let found = |claim, stack: &Stack, name| {
            (claim, stack.id, Reserved { name, stack: stack.spec.name.clone() })
        };
        let had: Vec<PortSpec> = old.into_iter().flat_map(Service::published).collect();
        for port in new.published().filter(|port| !had.contains(port)) {
            let mut reserved = self.reserved_ports(new.stack);
            if let Some((stack, other)) = reserved.find(|(_, other)| other.overlaps(&port)) {
                return Some(found(Claim::Port(port.into()), stack, other.reservation_name()));
            }
        }

        let had = old.map_or(&[][..], Service::routes);
        let had: BTreeSet<_> = had.iter().map(|route| (&route.host, &route.path)).collect();
        for route in new.routes().iter().filter(|route| !had.contains(&(&route.host, &route.path)))
        {
            for stack in self.reserving_stacks(new.stack) {
                let is_taken = |other: &&String| {
                    hosts_overlap(other, &route.host)
                        && !self.is_shared([other.as_str(), &route.host], [owner, &stack.spec.name])
                };
                if let Some(other) = stack.reserved.hosts.iter().find(is_taken) {
                    let claim = Claim::Route { host: route.host.clone(), path: route.path.clone() };
                    return Some(found(claim, stack, other.clone()));
                }
            }
        }
        None
    }

    /// Checks the services in `events` against the reservations of other stacks, and reserves what
    /// they have given up. `before` is the store before the events.
    pub(super) fn update_reservations(
        &mut self,
        before: &Self,
        events: &mut Vec<Event>,
    ) -> Result<(), Conflict> {
        // Release 0.1 had no reservations, and a replay of its log must give the same result.
        if cluster_protocol(self) <= shoal_proto::OLDEST_DATA_VERSION {
            return Ok(());
        }

        let changed = events.iter().filter_map(|event| match event.key() {
            Key::Service(id) => Some(id),
            _ => None,
        });

        let mut stacks = BTreeSet::new();
        let mut former = Vec::new();
        for id in changed.collect::<BTreeSet<_>>() {
            let old = before.service(id).map(Arc::as_ref);
            let new = self.service(id).map(Arc::as_ref);
            let conflict = new.and_then(|new| self.conflict_since(old, new, self.host_owner(new)));
            if let Some((claim, stack, _)) = conflict {
                let (holder, by) = (Key::Stack(stack), Key::Service(id));
                return Err(Conflict::Taken { claim: claim.into(), holder, by });
            }

            let [had, has] = [old, new].map(|version| {
                let claims = version
                    .map(|service| (service.routes(), Vec::from_iter(service.chosen_ports())));
                claims.unwrap_or_default()
            });
            if had != has {
                stacks.extend(old.or(new).and_then(|service| service.stack));
                former.extend(before.service(id));
            }
        }

        for id in stacks {
            let Some(old) = self.stack(id).filter(|stack| !stack.removing).cloned() else {
                continue;
            };
            let reserved = self.unused_claims(before, &old, &former);
            if reserved != old.reserved {
                let mut new = Stack { reserved, ..(*old).clone() };
                // A writer that has read the previous reservations must not restore them.
                new.meta.version = self.version;
                let new = Object::from(new);
                self.insert(new.clone());
                events.push(Event::Put { old: Some(Object::Stack(old)), new });
            }
        }
        Ok(())
    }

    /// Returns the reservations of `stack` and the claims of its `former` service versions, without
    /// those that its services have now.
    fn unused_claims(
        &self,
        before: &Self,
        stack: &Stack,
        former: &[&Arc<Service>],
    ) -> StackReservations {
        let mut hosts: BTreeSet<&String> = stack.reserved.hosts.iter().collect();
        let mut ports = stack.reserved.ports.clone();
        for service in former.iter().filter(|service| service.stack == Some(stack.id)) {
            // A host that is no longer shared stays with the stack that still routes it.
            let routed = service.routes().iter().map(|route| &route.host);
            hosts.extend(routed.filter(|host| self.host_conflict(service, host).is_none()));
            let kept = self.service(service.id).into_iter().flat_map(|new| new.chosen_ports());
            let kept: Vec<PortSpec> = kept.collect();
            ports.extend(service.chosen_ports().filter(|port| {
                !kept.contains(port)
                    && !self.is_foreign_port(stack.id, port)
                    && !before.never_held(service, port)
            }));
        }

        let mut used = BTreeSet::new();
        for service in self.stack_services(stack.id) {
            for route in service.routes() {
                hosts.remove(&route.host);
            }
            used.extend(service.chosen_ports().map(|port| reservation_key(&port)));
        }

        // This drops the ports that are in use, and duplicates.
        ports.retain(|port| used.insert(reservation_key(port)));
        ports.sort_by_cached_key(reservation_key);
        StackReservations { hosts: hosts.into_iter().cloned().collect(), ports }
    }

    /// Returns whether anything outside `own_stack` publishes or reserves the numbered `port`.
    fn is_foreign_port(&self, own_stack: StackId, port: &PortSpec) -> bool {
        let others = self.services().filter(|other| other.stack != Some(own_stack));
        port.published_port != 0
            && (others.flat_map(|other| other.published()).any(|other| other.overlaps(port))
                || self.reserved_ports(Some(own_stack)).any(|(_, other)| other.overlaps(port)))
    }

    /// Returns whether the update that added `port` has failed without the service getting it. This
    /// depends only on replicated state, and not on the time.
    fn never_held(&self, service: &Service, port: &PortSpec) -> bool {
        let revisions = || self.revisions(service.id);
        let has_converged = |revision: &&Arc<Revision>| match port.mode() {
            PublishMode::Ingress => !revision.has_new_ports,
            PublishMode::Host => {
                revision.spec_version != service.spec_version
                    && !revisions()
                        .any(|same| same.spec_version == revision.spec_version && same.failed)
            }
        };
        let mut earlier =
            revisions().filter(has_converged).flat_map(|revision| &revision.spec.ports);
        if earlier.any(|old| reservation_key(old) == reservation_key(port)) {
            return false;
        }

        let tasks = || {
            let all = self.service_tasks(service.id);
            all.filter(|task| task.spec_version == service.spec_version)
        };
        let is_refused = |task: &Arc<Task>| {
            matches!(task.state(), TaskState::Pending | TaskState::Rejected)
                && !task.status.error.is_empty()
        };
        let has_run = |task: &Arc<Task>| task.had_container() || task.state() == TaskState::Running;

        let id = service.id.to_string();
        let mut conflicts =
            self.nodes_with_port_conflicts().flat_map(|node| &node.status.port_conflicts);
        let has_no_started_task = tasks().any(is_refused) && !tasks().any(has_run);
        let is_held_on_host = port.mode() == PublishMode::Ingress
            && conflicts.any(|conflict| {
                !conflict.loopback && conflict.service_id == id && conflict.is_for(port)
            });
        has_no_started_task || is_held_on_host
    }
}

/// Identifies a reservation, which covers both modes.
fn reservation_key(port: &PortSpec) -> (Option<(u32, u32)>, i32, String) {
    let numbers = port.chosen_ports().map(RangeInclusive::into_inner);
    (numbers, port.protocol, port.host_ip.clone())
}

/// Returns the parts of `range` that are in none of `others`, in ascending order.
pub(crate) fn subtract_ranges(
    range: RangeInclusive<u32>,
    others: &[RangeInclusive<u32>],
) -> Vec<RangeInclusive<u32>> {
    let mut others = others.to_vec();
    others.sort_by_key(|other| *other.start());

    let (mut next, last) = range.into_inner();
    let mut parts = Vec::new();
    for other in others {
        parts.push(next..=last.min(other.start().saturating_sub(1)));
        next = next.max(other.end().saturating_add(1));
    }
    parts.push(next..=last);
    parts.retain(|part| !part.is_empty());
    parts
}
