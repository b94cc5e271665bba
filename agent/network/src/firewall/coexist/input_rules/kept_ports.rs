//! The published ports that the host's default policy would have closed in the upgrade from
//! release 0.3, whose ports ignored the host's firewall.
//!
//! Only rules that name such a port or a source can close it. That lasts until the operator adds a
//! rule that admits clients to the port. Another service that publishes the port is not exempt.
//!
//! A port counts even if its owner does not run at the upgrade. The node knows its own containers,
//! but must ask for the host-mode ports of services, which only an upgraded leader sends.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use shoal_files::atomic::{self, FileError};
use shoal_proto::net::port::addresses_overlap;
use shoal_proto::v1::{OwnedPorts, PortInterval, PortProtocol};

use crate::firewall::coexist::ruleset::Packet;
use crate::firewall::coexist::survey::Survey;
use crate::model::desired::{Desired, Protocol};
use crate::model::firewall::Family;
use crate::model::port_holders::PortHolder;
use crate::model::port_range::PortRange;
use crate::model::traffic::{Listener, Purpose};

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    /// Whether the node has yet to apply its first assignments since the upgrade.
    is_adopting: bool,
    /// Whether it has yet to receive [`Desired::host_ports`].
    awaits_host_ports: bool,
    /// The ports that have been judged meanwhile. A later rule must not change the result.
    judged: BTreeSet<OwnedPort>,
    /// Each port, with the number of rules that admitted clients to it at the upgrade.
    ports: Vec<(OwnedPort, usize)>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct OwnedPort {
    /// ID of the service or standalone container.
    owner: String,
    protocol: Protocol,
    ports: PortRange,
    address: Option<IpAddr>,
}

/// Makes the engine that next opens `file` keep open the ports that the node already publishes.
///
/// # Errors
///
/// Returns an error if the file cannot be written.
pub fn keep_published_ports_open(file: &Path) -> Result<(), FileError> {
    Record { is_adopting: true, awaits_host_ports: true, ..Record::default() }.write(file)
}

impl Record {
    fn write(&self, file: &Path) -> Result<(), FileError> {
        atomic::write(file, serde_json::to_vec(self).expect("the record is serializable as JSON"))
    }
}

pub(crate) struct KeptPorts {
    file: Option<PathBuf>,
    record: Record,
    /// The recorded ports that their owners publish now.
    current: Vec<OwnedPort>,
    /// The listeners of `current`.
    published: Vec<Listener>,
}

impl KeptPorts {
    pub(super) fn open(file: Option<PathBuf>) -> Self {
        let text = file.as_ref().and_then(|file| fs::read(file).ok()).unwrap_or_default();
        let record = serde_json::from_slice(&text).unwrap_or_default();
        Self { file, record, current: Vec::new(), published: Vec::new() }
    }

    /// Returns whether an update with `desired` judges ports, and so needs the host's current rules.
    pub(super) fn is_adopting(&self, desired: &Desired) -> bool {
        self.record.is_adopting || !self.candidates(desired).is_empty()
    }

    pub(crate) fn awaits_host_ports(&self) -> bool {
        self.record.awaits_host_ports
    }

    pub(crate) fn published(&self) -> &[Listener] {
        &self.published
    }

    /// Returns all kept ports, including those that are not published now.
    pub(crate) fn recorded(&self) -> Vec<OwnedPorts> {
        self.record.ports.iter().map(|(port, _)| port.to_proto()).collect()
    }

    /// Follows the ports of `desired`. Returns whether [`Self::published`] has changed.
    pub(super) fn update(&mut self, desired: &Desired, survey: &Survey, has_ipv6: bool) -> bool {
        if self.record == Record::default() {
            return false;
        }

        if self.record.is_adopting || self.record.awaits_host_ports {
            self.adopt(desired, survey, has_ipv6);
        }
        self.current = owned_ports(desired, |_| true);
        self.current.sort();
        self.current.dedup();
        self.retain_recorded()
    }

    /// Returns the ports of `desired` that predate the upgrade and have not been judged.
    fn candidates(&self, desired: &Desired) -> BTreeSet<OwnedPort> {
        let mut ports = BTreeSet::new();
        if self.record.is_adopting {
            ports.extend(owned_ports(desired, |_| true));
            ports.extend(desired.container_ports.iter().filter_map(OwnedPort::from_proto));
        }
        if self.record.awaits_host_ports {
            // Under a leader of 0.3, a host-mode port shows only when its task starts here.
            let is_task =
                |holder: Option<&PortHolder>| matches!(holder, Some(PortHolder::Service { .. }));
            ports.extend(owned_ports(desired, is_task));
            let listed = desired.host_ports.iter().flat_map(|list| &list.ports);
            ports.extend(listed.filter_map(OwnedPort::from_proto));
        }
        ports.retain(|port| !self.record.judged.contains(port));
        ports
    }

    /// Records the candidates that the host's default may close.
    fn adopt(&mut self, desired: &Desired, survey: &Survey, has_ipv6: bool) {
        let candidates = self.candidates(desired);
        let running = owned_ports(desired, |_| true);
        let would_close = |port: &&OwnedPort| {
            // The networks of a port that is not published may have IPv6.
            let has_ipv6 = has_ipv6 || !running.contains(*port);
            let families = [Family::V4].into_iter().chain(has_ipv6.then_some(Family::V6));
            let mut packets = families.flat_map(|family| port.packets(family));
            packets.any(|packet| survey.drops_by_default(&packet))
        };

        let mut record = self.record.clone();
        if record.is_adopting {
            record.ports.clear();
        }
        let closing = candidates.iter().filter(would_close);
        record.ports.extend(closing.map(|port| (port.clone(), port.count_rules(survey))));

        // Only assignments set the encryption.
        record.is_adopting &= desired.encryption.is_none();
        record.awaits_host_ports &= desired.host_ports.is_none();
        if !record.awaits_host_ports {
            record.judged.clear();
        } else if !record.is_adopting {
            record.judged.extend(candidates);
        }
        self.save(record);
    }

    /// Forgets the ports that a new rule admits clients to. A missing rule changes nothing, because
    /// a firewall that reloads has none.
    pub(super) fn release_opened(&mut self, survey: &Survey) {
        let mut record = self.record.clone();
        record.ports.retain(|(kept, count)| {
            let picked = self.current.iter().filter(|port| kept.includes(port));
            picked.chain([kept]).all(|port| port.count_rules(survey) <= *count)
        });
        self.save(record);
        self.retain_recorded();
    }

    /// Limits the current ports to the recorded ones. Returns whether [`Self::published`] has changed.
    fn retain_recorded(&mut self) -> bool {
        self.current.retain(|port| self.record.ports.iter().any(|(kept, _)| kept.includes(port)));
        let published = self.current.iter().map(OwnedPort::listener).collect();
        std::mem::replace(&mut self.published, published) != self.published
    }

    fn save(&mut self, record: Record) {
        if record != self.record
            && let Some(file) = &self.file
            && let Err(error) = record.write(file)
        {
            tracing::warn!(%error, "cannot save the ports that stay open after the upgrade");
        }
        self.record = record;
    }
}

impl OwnedPort {
    /// Returns `None` for a port that is invalid, or that only the host itself can reach.
    fn from_proto(owned: &OwnedPorts) -> Option<Self> {
        let PortInterval { first, last } = owned.ports?;
        let address = owned.host_ip.parse().ok().map(|address: IpAddr| address.to_canonical());
        let ports = PortRange { first: first.try_into().ok()?, last: last.try_into().ok()? };
        let port = Self {
            owner: owned.owner_id.clone(),
            protocol: owned.protocol().into(),
            ports,
            address,
        };
        (!address.is_some_and(|address| address.is_loopback())).then_some(port)
    }

    fn to_proto(&self) -> OwnedPorts {
        OwnedPorts {
            owner_id: self.owner.clone(),
            protocol: PortProtocol::from(self.protocol).into(),
            ports: Some(PortInterval {
                first: self.ports.first.into(),
                last: self.ports.last.into(),
            }),
            host_ip: self.address.map(|address| address.to_string()).unwrap_or_default(),
        }
    }

    /// Returns whether `other` is this port, or was picked from this range.
    fn includes(&self, other: &Self) -> bool {
        self.owner == other.owner
            && self.protocol == other.protocol
            && (self.ports.first <= other.ports.first && other.ports.last <= self.ports.last)
            && addresses_overlap(self.address, other.address)
    }

    fn listener(&self) -> Listener {
        let Self { protocol, ports, address, .. } = *self;
        Listener { purpose: Purpose::Published, protocol, ports, address }
    }

    /// Returns first packets from any client to both ends of the range.
    fn packets(&self, family: Family) -> [Packet<'static>; 2] {
        [self.ports.first, self.ports.last].map(|port| Packet {
            family,
            protocol: self.protocol,
            port: Some(port),
            ..Packet::ANY
        })
    }

    fn count_rules(&self, survey: &Survey) -> usize {
        let [first, _] = self.packets(Family::V4);
        let chains = survey.input_chains(Family::V4);
        chains.map(|(rules, chain)| rules.count_port_rules(chain, &first)).sum()
    }
}

/// Returns the published ports whose holder is selected. Ports of the routing mesh have no holder.
fn owned_ports(desired: &Desired, selects: impl Fn(Option<&PortHolder>) -> bool) -> Vec<OwnedPort> {
    let mut ports = Vec::new();
    for service in desired.services.values().filter(|service| selects(service.port_holder.as_ref()))
    {
        let owner = match &service.port_holder {
            Some(PortHolder::Service { id, .. } | PortHolder::Container { id, .. }) => id,
            Some(PortHolder::Agent(_)) | None => &service.id,
        };
        let external = service.ports.iter().filter(|port| !port.is_on_loopback());
        ports.extend(external.filter(|port| port.published != 0).map(|port| OwnedPort {
            owner: owner.clone(),
            protocol: port.protocol,
            ports: port.host_range(),
            address: port.host_ip,
        }));
    }
    ports
}
