//! The records of one network.
//!
//! The records of a service, task or container do not depend on any other, so they can be added and
//! removed separately. Lookups decide between records that share a name or an address.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use shoal_proto::stable_hash;

use super::multimap::MultiMap;
use super::update::{Membership, ServiceNames};
use crate::model::desired::{Attachment, Container, Endpoint};

/// Length of the ID prefix that is a container's default hostname.
const SHORT_ID_LEN: usize = 12;

/// Records by name. Names are lowercase and have no trailing dot.
pub(super) type Records = MultiMap<String, Record>;

/// The names and addresses on one network.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Zone {
    pub(super) names: Records,
    /// Short service names and hostnames by stack. On a shared network they take precedence over other stacks'
    /// names, even if they have no addresses, so that a container never reaches another stack's
    /// database by mistake.
    pub(super) by_stack: BTreeMap<String, Records>,
    reverse: MultiMap<Ipv4Addr, Pointer>,
}

/// One source's contribution to a name. [`addresses`] relies on the order of the fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Record {
    kind: NameKind,
    /// Hash of the ID of a task's service. 0 for other sources.
    service: u64,
    is_unready: bool,
    /// `None` only makes the name exist.
    address: Option<Ipv4Addr>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum NameKind {
    /// A name or alias of an attached service.
    Service,
    /// Another name for all tasks of a service.
    Tasks,
    /// `SERVICE.SLOT`, without the stack prefix.
    Slot,
    /// A name, ID or hostname of one container.
    Container,
}

/// A name for reverse lookups.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Pointer {
    owner: AddressOwner,
    name: String,
    /// If not empty, `CONTAINER.NETWORK` replaces `name`, as in Compose.
    container_name: String,
}

/// The source of a [`Pointer`], in order of precedence.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum AddressOwner {
    ReadyTask,
    UnreadyTask,
    Vip,
    UnattachedService,
    Container,
}

impl Record {
    fn new(kind: NameKind, address: Option<Ipv4Addr>) -> Self {
        Self { kind, service: 0, is_unready: false, address }
    }
}

/// Returns the addresses of a name that has these sorted records.
pub(super) fn addresses(records: &[Record]) -> impl Iterator<Item = Ipv4Addr> {
    // A hostname equal to a service name must not add to that service's records.
    let is_service = records.first().is_some_and(|first| first.kind == NameKind::Service);
    records
        .chunk_by(|record, next| (record.kind, record.service) == (next.kind, next.service))
        // Of a service's tasks that share a name, ready tasks win.
        .flat_map(|tasks| {
            tasks.iter().filter(move |record| record.is_unready == tasks[0].is_unready)
        })
        .filter(move |record| !(is_service && record.kind == NameKind::Container))
        .filter_map(|record| record.address)
}

impl Zone {
    pub(super) fn has_short_name(&self, stack: &str, name: &str) -> bool {
        self.by_stack.get(stack).is_some_and(|names| names.get(name).is_some())
    }

    /// Returns the name of `address`. `domain` is the network's name.
    pub(super) fn name_of(&self, address: Ipv4Addr, domain: Option<&String>) -> Option<String> {
        let Pointer { name, container_name, .. } = self.reverse.get(&address)?.first()?;
        let domain = domain.filter(|_| !container_name.is_empty());
        Some(domain.map_or_else(|| name.clone(), |domain| format!("{container_name}.{domain}")))
    }
}

/// Adds the records of sources to a zone, or removes them.
pub(super) struct Editor<'a> {
    pub(super) zone: &'a mut Zone,
    pub(super) is_added: bool,
    /// The short names whose last record in their stack was removed.
    pub(super) lost: Vec<String>,
}

impl Editor<'_> {
    /// Edits the records that a service has even without tasks.
    pub(super) fn service(&mut self, service: &ServiceNames, member: &Membership) {
        self.service_names(service, member, member.address);
        self.task_list(service, None);
        if !service.hostname.is_empty() {
            self.stack_name(service, &service.hostname, Record::new(NameKind::Container, None));
        }
        if let Some(vip) = member.vip {
            self.pointer(vip, AddressOwner::Vip, &service.name, "");
        }
    }

    /// Edits the records of a task. Its own names exist whether or not it is ready, so that the
    /// members of a cluster can find each other before they have a quorum.
    pub(super) fn task(
        &mut self,
        (service, member): (&ServiceNames, &Membership),
        endpoint: &Endpoint,
        address: Ipv4Addr,
        is_ready: bool,
    ) {
        if is_ready {
            self.task_list(service, Some(address));
            if member.address.is_none() {
                self.service_names(service, member, Some(address));
            }
        }

        let Endpoint { task, slot, hostname, container_name, .. } = endpoint;
        let record = Record {
            kind: NameKind::Slot,
            service: stable_hash(&service.id),
            is_unready: !is_ready,
            address: Some(address),
        };

        self.short_name(service, &format!("{}.{slot}", service.short_name), record);
        let in_slot = format!("{}.{slot}", service.name);
        let short_id: String = task.chars().take(SHORT_ID_LEN).collect();
        let record = Record { kind: NameKind::Container, ..record };
        for name in [&in_slot, &format!("{in_slot}.{task}"), task, &short_id, container_name] {
            if !name.is_empty() {
                self.name(name, record);
            }
        }
        if !hostname.is_empty() {
            self.short_name(service, hostname, record);
        }

        let owner = match (member.is_attached, is_ready) {
            (true, true) => AddressOwner::ReadyTask,
            (true, false) => AddressOwner::UnreadyTask,
            (false, _) => AddressOwner::UnattachedService,
        };
        self.pointer(address, owner, &in_slot, container_name);
    }

    pub(super) fn container(&mut self, container: &Container, attachment: &Attachment) {
        for name in container.names.iter().chain([&container.id]).chain(&attachment.aliases) {
            self.name(name, Record::new(NameKind::Container, Some(attachment.address)));
        }
        let name = container.names.first().unwrap_or(&container.id);
        self.pointer(attachment.address, AddressOwner::Container, name, "");
    }

    fn service_names(&mut self, service: &ServiceNames, member: &Membership, to: Option<Ipv4Addr>) {
        let kind = if member.is_attached { NameKind::Service } else { NameKind::Tasks };
        self.name(&service.name, Record::new(kind, to));
        for name in member.aliases.iter().chain([&service.short_name]) {
            self.short_name(service, name, Record::new(kind, to));
        }
    }

    /// Edits the records `tasks.SERVICE`.
    fn task_list(&mut self, service: &ServiceNames, to: Option<Ipv4Addr>) {
        let record = Record::new(NameKind::Tasks, to);
        self.name(&format!("tasks.{}", service.name), record);
        self.short_name(service, &format!("tasks.{}", service.short_name), record);
    }

    /// Edits a record both in the network's names and in the short names of the service's stack.
    fn short_name(&mut self, service: &ServiceNames, name: &str, record: Record) {
        self.name(name, record);
        self.stack_name(service, name, record);
    }

    /// Edits a record that only the service's stack resolves.
    fn stack_name(&mut self, service: &ServiceNames, name: &str, record: Record) {
        let Some(stack) = &service.stack else { return };
        let names = self.zone.by_stack.entry(stack.clone()).or_default();
        let name = name.to_lowercase();
        names.count(name.clone(), record, self.is_added);
        if !self.is_added && names.get(&name).is_none() {
            self.lost.push(name);
        }
        if names.is_empty() {
            self.zone.by_stack.remove(stack);
        }
    }

    fn name(&mut self, name: &str, record: Record) {
        self.zone.names.count(name.to_lowercase(), record, self.is_added);
    }

    fn pointer(&mut self, address: Ipv4Addr, owner: AddressOwner, name: &str, container: &str) {
        let pointer =
            Pointer { owner, name: name.to_owned(), container_name: container.to_owned() };
        self.zone.reverse.count(address, pointer, self.is_added);
    }
}
