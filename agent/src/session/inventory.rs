//! Collects the state that a node reports to the managers in its [`Inventory`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use shoal_engine::Node;
use shoal_proto::v1::{
    AddressReport, HostFirewall, Inventory, MirrorCapability, MirrorReport, NodeEncryption,
    NodeWarnings, PortConflict, PortProtocol, UnschedulableReason, VolumeCopy,
};
use tokio::sync::watch;

use crate::cluster::managers::Managers;

/// Watches every part of the inventory. The senders live as long as the node.
pub(super) struct InventoryWatcher {
    volumes: watch::Receiver<BTreeMap<String, VolumeCopy>>,
    unschedulable_reason: watch::Receiver<Option<UnschedulableReason>>,
    announcement: watch::Receiver<Option<UnschedulableReason>>,
    warnings: watch::Receiver<NodeWarnings>,
    port_conflicts: watch::Receiver<Vec<shoal_network::PortConflict>>,
    firewall: watch::Receiver<HostFirewall>,
    encryption: watch::Receiver<Option<NodeEncryption>>,
    host_addresses: watch::Receiver<Vec<IpAddr>>,
    floating_addresses: watch::Receiver<Vec<AddressReport>>,
    mirrors: watch::Receiver<BTreeMap<String, MirrorReport>>,
    mirror_capability: watch::Receiver<Option<MirrorCapability>>,
    log_services: watch::Receiver<BTreeSet<String>>,
    request_services: watch::Receiver<BTreeSet<String>>,
}

impl InventoryWatcher {
    /// Creates a watcher whose first inventory is already due.
    pub(super) fn new(node: &Node, managers: &Managers) -> Self {
        let mut watcher = Self {
            volumes: node.volumes.last_inventory(),
            unschedulable_reason: node.unschedulable_reason.subscribe(),
            announcement: managers.announcement(),
            warnings: node.warnings.subscribe(),
            port_conflicts: node.network.port_conflicts(),
            firewall: node.network.host_firewall(),
            encryption: node.network.encryption(),
            host_addresses: node.network.host_addresses(),
            floating_addresses: node.addresses.reports(),
            mirrors: node.volumes.mirror_reports(),
            mirror_capability: shoal_engine::check::mirror_capability(),
            log_services: node.task_logs.services(),
            request_services: node.request_logs.services(),
        };
        watcher.mark_changed();
        watcher
    }

    /// Makes the next call of [`Self::changed`] return immediately.
    pub(super) fn mark_changed(&mut self) {
        // `changed` returns on any change of this receiver, so it serves as the flag.
        self.port_conflicts.mark_changed();
    }

    /// Waits until the inventory must be sent again. Cancel safe.
    pub(super) async fn changed(&mut self) {
        loop {
            tokio::select! {
                _ = self.volumes.changed() => return,
                _ = self.unschedulable_reason.changed() => return,
                _ = self.port_conflicts.changed() => return,
                // The next iteration returns.
                Ok(()) = self.firewall.changed() => self.mark_changed(),
                Ok(()) = self.encryption.changed() => self.mark_changed(),
                Ok(()) = self.log_services.changed() => self.mark_changed(),
                Ok(()) = self.request_services.changed() => self.mark_changed(),
                Ok(()) = self.host_addresses.changed() => self.mark_changed(),
                Ok(()) = self.floating_addresses.changed() => self.mark_changed(),
                Ok(()) = self.mirrors.changed() => self.mark_changed(),
                Ok(()) = self.mirror_capability.changed() => self.mark_changed(),
                Ok(()) = self.warnings.changed() => self.mark_changed(),
                Ok(()) = self.announcement.changed() => self.mark_changed(),
            }
        }
    }

    /// Returns whether the port conflicts have changed since the last report.
    pub(super) fn has_unreported_ports(&self) -> bool {
        self.port_conflicts.has_changed().unwrap_or_default()
    }

    /// Returns the node's volumes, and marks them as reported.
    pub(super) fn report_volumes(&mut self) -> BTreeMap<String, VolumeCopy> {
        self.volumes.borrow_and_update().clone()
    }

    /// Returns why the node accepts no new tasks, and marks that as reported. An announcement takes
    /// precedence.
    pub(super) fn report_unschedulable_reason(&mut self) -> Option<UnschedulableReason> {
        let reason = self.unschedulable_reason.borrow_and_update().clone();
        self.announcement.borrow().clone().or(reason)
    }

    /// Returns the whole inventory, and marks it as reported.
    pub(super) fn report(&mut self) -> Inventory {
        // One statement for each part, so that no two channels are locked at the same time.
        let volumes = self.report_volumes();
        let unschedulable_reason = self.report_unschedulable_reason();
        let warnings = self.warnings.borrow().clone();
        let log_services = self.log_services.borrow().clone();
        let other_services = &*self.request_services.borrow() - &log_services;
        // The leader reads a limited number, and needs those with the logs of tasks most.
        let log_service_ids = log_services.into_iter().chain(other_services).collect();

        let port_conflicts =
            self.port_conflicts.borrow_and_update().iter().map(port_conflict).collect();
        let firewall = self.firewall.borrow().clone();
        let encryption = self.encryption.borrow().clone();
        let host_addresses = self.host_addresses.borrow().iter().map(ToString::to_string).collect();
        let floating_addresses = self.floating_addresses.borrow().clone();

        let mirrors = self.mirrors.borrow().clone();
        let mirror_capability = self.mirror_capability.borrow().clone();

        Inventory {
            volumes,
            unschedulable_reason,
            warnings: Some(warnings).filter(|warnings| *warnings != NodeWarnings::default()),
            log_service_ids,
            port_conflicts,
            firewall: Some(firewall).filter(|firewall| *firewall != HostFirewall::default()),
            encryption,
            host_addresses,
            floating_addresses,
            mirrors,
            mirror_capability,
        }
    }
}

fn port_conflict(conflict: &shoal_network::PortConflict) -> PortConflict {
    PortConflict {
        port: conflict.port.into(),
        protocol: PortProtocol::from(conflict.protocol).into(),
        holder: conflict.holder.clone().unwrap_or_default(),
        loopback: conflict.loopback,
        service_id: conflict.service_id.clone(),
    }
}
