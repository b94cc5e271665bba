//! Applies a desired state to interfaces, the proxy, the overlay, firewall rules and conntrack.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use ipnet::IpNet;
use shoal_proto::net::NODE_SUBNET;
use shoal_spawn::sync::{Modify as _, MutexGuard};
use tokio::time::Instant;

use super::{Applied, ApplyReport, Engine, Shared, host_firewall};
use crate::error::NetworkError;
use crate::kernel::{link, sysctl};
use crate::model::desired::{Desired, Network};
use crate::model::firewall::{Device, Family, FirewallModel};
use crate::model::lan;
use crate::model::traffic::Traffic;

/// Delay before retrying a port that another process has bound.
const PORT_RETRY_INTERVAL: Duration = Duration::from_secs(10);

impl Applied {
    /// Returns `desired` without the peers whose addresses cannot belong to another host, and
    /// reports those peers.
    fn without_invalid_peers(&mut self, desired: &Desired) -> Result<Desired, NetworkError> {
        // Peer addresses are self-reported, so an invalid one must affect only that peer. Gateway
        // addresses count as local even while they are missing from the interface.
        let peers = desired.overlay.iter().flat_map(|overlay| overlay.peers.keys().copied());
        let mut invalid_peers = self.overlay.own_addresses.invalid_peers(peers)?;
        let mut valid = desired.clone();
        if let Some(overlay) = &mut valid.overlay {
            let gateways = desired
                .networks
                .iter()
                .filter(|network| network.lan.is_none())
                .map(|network| network.gateway);
            invalid_peers.extend(gateways.filter(|gateway| overlay.peers.contains_key(gateway)));
            overlay.peers.retain(|peer, _| !invalid_peers.contains(peer));
        }

        if self.invalid_peers != invalid_peers {
            let finding = |peer| {
                shoal_findings::HostCheck::Network.warning(
                    format!("ignoring the node at {peer}, which cannot be another host's address"),
                    "set advertise in that node's agent.toml to an address of its own",
                )
            };
            shoal_findings::set("peer-addresses", invalid_peers.iter().map(finding));
            self.invalid_peers = invalid_peers;
        }
        Ok(valid)
    }

    /// Reads the host's private address and port settings, on which the rules depend.
    fn read_host_state(&mut self, valid: &Desired) {
        self.host.private_addr = valid.overlay.as_ref().and_then(|overlay| {
            self.overlay.own_addresses.behind_nat(overlay.local_addr, *overlay.peers.keys().next()?)
        });
        self.host.reserved = sysctl::reserved_ports();
        self.host.first_local_port = sysctl::first_local_port();
    }
}

impl Engine {
    /// Applies the desired state. Firewall rules change in one transaction, and reapplying the same
    /// state is a no-op.
    ///
    /// # Errors
    ///
    /// Returns an error if the kernel rejects a change. The previous state is kept as far as
    /// possible.
    pub async fn apply(&self, desired: &Desired) -> Result<ApplyReport, NetworkError> {
        // Without IPv6, only containers that need it fail, when they are attached.
        let has_ipv6 = self.shared.has_ipv6_firewall && sysctl::has_ipv6();
        let mut desired = match has_ipv6 {
            true => desired.clone(),
            false => desired.without_ipv6(),
        };
        self.with_dns_leases(|leases| lan::adapt(&mut desired, leases));
        let mut applied = self.shared.applied.lock().await;
        applied.host.has_ipv6 = has_ipv6;
        self.reconcile(applied, Arc::new(desired)).await
    }

    /// Updates interfaces, the proxy, the overlay, firewall rules and conntrack, in that order.
    /// Releases `lock` before it waits for the proxy's acknowledgement.
    pub(super) async fn reconcile(
        &self,
        mut lock: MutexGuard<'_, Applied>,
        desired: Arc<Desired>,
    ) -> Result<ApplyReport, NetworkError> {
        let applied = &mut *lock;
        let networks: BTreeSet<String> =
            desired.networks.iter().map(|network| network.id.clone()).collect();
        // Stop attaching containers to the networks that are about to be removed.
        self.shared.applied_networks.modify(|ids| ids.retain(|id| networks.contains(id)));
        let removed = self.prepare_networks(applied, &desired, &networks).await?;
        let valid = applied.without_invalid_peers(&desired)?;

        let marks = applied.overlay.assign_marks(valid.overlay.as_ref())?.clone();
        let unreachable = &applied.host.unreachable | &valid.peers_without_key();
        let reachable = applied.effective.update(&valid, &applied.invalid_peers, &unreachable);

        // The tunnel binds its port first, so that no service can take it by publishing it.
        let tunnel_error = self.apply_encryption(applied, &valid).await?;

        // Bind ports before applying rules, so that the rules do not hijack a port that another
        // process uses.
        let mut proxy = self.shared.proxy.lock().await;
        let (outcome, acknowledgement) = proxy.apply(&reachable).await;
        applied.host.idle_ports = proxy.idle_ports();
        applied.host.dns.clone_from(proxy.dns_fallback_ports());
        drop(proxy);
        let port_errors = self.record_ports(applied, outcome);
        applied.read_host_state(&valid);

        let lacks_dns_port = applied.host.dns.values().any(Option::is_none);
        let lacks_port = !port_errors.is_empty() || lacks_dns_port;
        applied.next_retry = lacks_port.then(|| Instant::now() + PORT_RETRY_INTERVAL);

        let reassigned = applied.address_owners.update(&valid);
        self.shared.flows.mark_exited(reassigned);
        applied.history.update(&valid, SystemTime::now());
        applied.host.stale_endpoints = applied.history.stale_endpoints(&valid);

        let mut views = applied.models.update(&reachable, &marks, &applied.host);
        // Set up the overlay first, so that no rule forwards to an address without a route. A
        // failure does not affect local containers.
        let overlay_error = self.apply_overlay(applied, &valid, &mut views).await;
        if applied.overlay.lacks_device() || tunnel_error.is_some() {
            applied.next_retry = Some(Instant::now() + PORT_RETRY_INTERVAL);
        }

        self.filter_published_ports(applied, &reachable, &views).await;
        let traffic = host_firewall::traffic_of(&reachable, &views);
        self.apply_rules(applied, &views, traffic).await?;

        let mirrors =
            valid.overlay.as_ref().map(|overlay| overlay.mirrors.clone()).unwrap_or_default();
        applied.has_mirrors = !mirrors.is_empty();
        self.ensure_guard(applied).await?;
        *self.shared.guarded_mirrors.lock() = mirrors;
        if !removed.is_empty() {
            // The rules of the removed networks are gone, so their gateways can be deleted.
            self.ensure_gateways(&desired.networks).await?;
        }

        applied.desired = Some(Arc::clone(&desired));
        applied.are_routes_verified = false;
        self.report_encryption(applied);
        self.shared.applied_networks.send_replace(networks);

        applied.is_forwarding =
            views.iter().any(|view| !view.balancers.is_empty() || view.http_backends.is_some());
        self.shared.flows.update(applied.destinations.update(&reachable, &views));
        self.shared.flows.flush_reassigned().await;
        self.announce_peers(&valid);

        drop(lock);
        acknowledgement.received().await;
        Ok(ApplyReport { ports: port_errors, overlay: overlay_error })
    }

    /// Detaches containers from removed networks and adds the gateways of new networks. Returns the
    /// removed networks. `networks` holds the IDs of the desired networks.
    async fn prepare_networks(
        &self,
        applied: &mut Applied,
        desired: &Desired,
        networks: &BTreeSet<String>,
    ) -> Result<Vec<Network>, NetworkError> {
        let before = applied.desired.as_ref().map(|before| &before.networks);
        // A removed subnet keeps its route until its rules are gone. Packets that peers still send
        // to it would otherwise follow the default route, unencrypted.
        let removed = before.into_iter().flatten().filter(|old| !networks.contains(&old.id));
        let removed: Vec<Network> = removed.cloned().collect();

        if before != Some(&desired.networks) {
            let removed_ids: Vec<&str> = removed.iter().map(|old| old.id.as_str()).collect();
            self.detach_from(&removed_ids).await?;
            self.ensure_gateways(&[&desired.networks[..], &removed].concat()).await?;
            applied.host.restricted_devices = self.restricted_devices().await?;
        }
        Ok(removed)
    }

    /// Sets up the overlay, and makes `views` reject plain VXLAN packets if none are expected.
    /// Returns the error if the setup failed.
    async fn apply_overlay(
        &self,
        applied: &mut Applied,
        valid: &Desired,
        views: &mut [FirewallModel],
    ) -> Option<NetworkError> {
        // A node without networks has an overlay too, so that its paths can be checked.
        let overlay = valid.overlay.as_ref();
        let Shared { netlink, names, .. } = &*self.shared;
        let path_mtus = applied.host.path_mtus.clone();
        let device = names.overlay();
        let error = applied.overlay.apply(netlink, &device, overlay, views, &path_mtus).await.err();

        if applied.overlay.lacks_device() || valid.is_encrypted() {
            for peers in views.iter_mut().filter_map(|view| view.peers.as_mut()) {
                peers.accept_vxlan = false;
            }
        }
        error
    }

    /// Passes the overlay peers to the tasks that probe them.
    fn announce_peers(&self, valid: &Desired) {
        let peers = valid
            .overlay
            .as_ref()
            .filter(|_| !valid.networks.is_empty())
            .map(|overlay| overlay.peers.clone())
            .unwrap_or_default();
        let changed = |known: &mut _| std::mem::replace(known, peers.clone()) != peers;
        self.shared.peers.modify_if(changed);
    }

    /// Installs the firewall rules for `views`, or removes all rules if none are needed. Also lets
    /// `traffic` pass the host's other firewalls.
    async fn apply_rules(
        &self,
        applied: &mut Applied,
        views: &[FirewallModel],
        traffic: Traffic,
    ) -> Result<(), NetworkError> {
        if views.iter().all(FirewallModel::is_idle) {
            self.admit(traffic).await;
            return if applied.has_rules { self.clear_rules(applied).await } else { Ok(()) };
        }

        applied.has_rules = true;
        // Apply the new backend's rules first. The coexistence check would otherwise remove the
        // previous iptables rules as its own leftovers.
        if applied.previous_backend.is_some() {
            applied.firewall.apply(views).await?;
        }
        if let Some(previous_backend) = applied.previous_backend.take() {
            previous_backend.clear().await;
        }

        self.admit(traffic).await;
        applied.firewall.apply(views).await?;
        applied.is_in_use = views.iter().any(FirewallModel::is_in_use);
        Ok(())
    }

    pub(super) async fn clear_rules(&self, applied: &mut Applied) -> Result<(), NetworkError> {
        applied.is_in_use = false;
        if let Some(previous_backend) = applied.previous_backend.take() {
            previous_backend.clear().await;
        }
        applied.firewall.clear().await?;
        applied.has_rules = false;
        Ok(())
    }

    /// Returns the host interfaces on which forwarding is restricted to container traffic.
    pub(super) async fn restricted_devices(
        &self,
    ) -> Result<BTreeMap<Family, Vec<Device>>, NetworkError> {
        let Shared { netlink, names, config, .. } = &*self.shared;
        if config.allow_forwarding {
            return Ok(BTreeMap::new());
        }
        let bridges = link::bridges(netlink).await?;
        let restricted = [Family::V4, Family::V6].map(|family| {
            let devices = sysctl::non_forwarding_devices(&config.state_dir, family).into_iter();
            let device = |name: String| Device { is_bridge: bridges.contains(&name), name };
            (family, devices.filter(|name| !names.is_own(name)).map(device).collect())
        });
        Ok(restricted.into())
    }

    /// Enables IP forwarding and reconciles the gateway addresses and subnet routes on the anchor
    /// interface. Returns whether anything was missing.
    pub(super) async fn ensure_gateways(&self, networks: &[Network]) -> Result<bool, NetworkError> {
        let Shared { netlink, names, config, .. } = &*self.shared;
        let anchor = names.anchor();
        if networks.is_empty() && link::index(&anchor).is_err() {
            return Ok(false);
        }

        let mut repaired = false;
        if !networks.is_empty() {
            repaired = sysctl::enable_forwarding(&config.state_dir, Family::V4)?;
        }
        let index = link::ensure_anchor(netlink, &anchor).await?;
        if networks.iter().any(|network| network.lan.is_none() && network.subnet6.is_some()) {
            repaired |= sysctl::enable_forwarding(&config.state_dir, Family::V6)?;
            sysctl::enable_ipv6(&anchor)?;
        }

        let wanted: BTreeSet<IpNet> = networks.iter().flat_map(Network::gateways).collect();
        let present = BTreeSet::from_iter(link::addresses(netlink, index).await?);
        for address in wanted.difference(&present) {
            link::add_address(netlink, index, *address).await?;
            repaired = true;
        }

        // The overlay manages the node's own address.
        let is_obsolete = |address: &IpNet| {
            !wanted.contains(address) && address.trunc() != IpNet::V4(NODE_SUBNET)
        };
        for address in present.into_iter().filter(is_obsolete) {
            link::remove_address(netlink, index, address).await?;
        }
        Ok(repaired)
    }
}
