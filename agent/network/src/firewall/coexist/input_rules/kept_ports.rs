//! The published ports that the host's default policy would have closed in the upgrade from
//! release 0.3, whose ports ignored the host's firewall.
//!
//! Only rules that name such a port or a source can close it. That lasts until the operator adds a
//! rule that admits clients to the port. Another service that publishes the port is not exempt.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use shoal_files::atomic::{self, FileError};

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
    Record { is_adopting: true, ports: Vec::new() }.write(file)
}

impl Record {
    fn write(&self, file: &Path) -> Result<(), FileError> {
        atomic::write(file, serde_json::to_vec(self).expect("the record is serializable as JSON"))
    }
}

pub(super) struct KeptPorts {
    file: Option<PathBuf>,
    record: Record,
    /// The recorded ports that their owners publish now.
    published: Vec<Listener>,
}

impl KeptPorts {
    pub(super) fn open(file: Option<PathBuf>) -> Self {
        let text = file.as_ref().and_then(|file| fs::read(file).ok()).unwrap_or_default();
        let record = serde_json::from_slice(&text).unwrap_or_default();
        Self { file, record, published: Vec::new() }
    }

    pub(super) fn is_adopting(&self) -> bool {
        self.record.is_adopting
    }

    pub(super) fn published(&self) -> &[Listener] {
        &self.published
    }

    /// Follows the ports of `desired`. Returns whether [`Self::published`] has changed.
    pub(super) fn update(&mut self, desired: &Desired, survey: &Survey, has_ipv6: bool) -> bool {
        if self.record == Record::default() {
            return false;
        }

        let mut current = owned_ports(desired);
        current.sort();
        current.dedup();
        if self.record.is_adopting {
            let families: &[Family] =
                if has_ipv6 { &[Family::V4, Family::V6] } else { &[Family::V4] };
            let would_close = |port: &&OwnedPort| {
                let mut packets = families.iter().flat_map(|family| port.packets(*family));
                packets.any(|packet| survey.drops_by_default(&packet))
            };
            let ports = current.iter().filter(would_close);
            self.save(Record {
                // Only assignments set the encryption.
                is_adopting: desired.encryption.is_none(),
                ports: ports.map(|port| (port.clone(), port.count_rules(survey))).collect(),
            });
        }

        let recorded = self.record.ports.iter().map(|(port, _)| port);
        let published = recorded.filter(|port| current.binary_search(port).is_ok());
        let published: Vec<Listener> = published.map(OwnedPort::listener).collect();
        std::mem::replace(&mut self.published, published) != self.published
    }

    /// Forgets the ports that a new rule admits clients to. A missing rule changes nothing, because
    /// a firewall that reloads has none.
    pub(super) fn release_opened(&mut self, survey: &Survey) {
        let mut record = self.record.clone();
        record.ports.retain(|(port, count)| port.count_rules(survey) <= *count);
        self.published.retain(|kept| record.ports.iter().any(|(port, _)| port.listener() == *kept));
        self.save(record);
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

fn owned_ports(desired: &Desired) -> Vec<OwnedPort> {
    let mut ports = Vec::new();
    for service in desired.services.values() {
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
