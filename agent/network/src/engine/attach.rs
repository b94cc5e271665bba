//! Creates and deletes container interfaces, and records them on disk for recovery after a restart.

use std::cmp::Reverse;
use std::fs;
use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::{Engine, Shared};
use crate::endpoint::interface_state::{self, InterfaceRecord};
use crate::endpoint::veth::{self, Interface};
use crate::endpoint::{addressing, lan};
use crate::error::NetworkError;
use crate::kernel::link;
use crate::model::desired::Network;
use crate::model::lan::{DNS_NETWORK, dns_network};
use crate::model::name;

/// How long to wait for a network's rules. The network may have just been removed with its last
/// container and be about to be added again.
const NETWORK_WAIT_TIMEOUT: Duration = Duration::from_secs(10);

/// A request to attach a container to a network.
#[derive(Debug, Clone)]
pub struct AttachRequest {
    /// Network to attach to.
    pub network: Network,
    /// IPv4 address of the container.
    pub address: Ipv4Addr,
    /// MTU in bytes, or `None` for the kernel's default.
    pub mtu: Option<u32>,
    /// Additional interface settings.
    pub settings: InterfaceSettings,
}

/// Optional settings for a container interface.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct InterfaceSettings {
    /// MAC address. By default it is derived from the IP address.
    pub mac: Option<[u8; 6]>,
    /// Interface name in the container. Defaults to the first unused `ethN`.
    pub name: Option<String>,
    /// Priority for providing the default route. The highest wins, and the first request wins a
    /// tie.
    pub gateway_priority: i32,
    /// Additional link-local addresses, which the cluster does not track.
    pub link_local: Vec<IpAddr>,
    /// Sysctl names and values. `IFNAME` is replaced with the interface name.
    pub sysctls: Vec<(String, String)>,
    /// Whether the container may forward packets for other containers and hold floating addresses.
    /// It gets no anti-spoofing filters.
    pub is_router: bool,
}

/// Returns the index of the request that provides the default route, among those matching `fits`.
fn default_route_index(
    requests: &[AttachRequest],
    fits: impl Fn(&AttachRequest) -> bool,
) -> Option<usize> {
    let candidates = requests.iter().enumerate();
    let candidates = candidates.filter(|(_, request)| !request.network.internal && fits(request));
    candidates
        .max_by_key(|(index, request)| (request.settings.gateway_priority, Reverse(*index)))
        .map(|(index, _)| index)
}

/// Planned changes to a container's interfaces.
struct InterfacePlan {
    removed: Vec<InterfaceRecord>,
    kept: Vec<InterfaceRecord>,
    new: Vec<InterfaceRecord>,
    /// All interfaces that the container will have. A LAN interface is followed by its DNS veth.
    interfaces: Vec<Interface>,
}

impl InterfacePlan {
    /// Adds and returns the record of a new interface. `dns` is the DNS veth of a LAN interface.
    fn add_record(
        &mut self,
        request: &AttachRequest,
        outer: String,
        dns: Option<&Interface>,
        requested_names: &[&str],
    ) -> InterfaceRecord {
        let inner = request.settings.name.clone().unwrap_or_else(|| {
            interface_state::free_name(self.kept.iter().chain(&self.new), requested_names)
        });
        let created = InterfaceRecord {
            outer,
            inner,
            network: request.network.id.clone(),
            is_lan: dns.is_some(),
            addresses: match dns {
                Some(dns) => vec![dns.address.into()],
                None => request.network.dual_stack(request.address).collect(),
            },
        };

        self.new.push(created.clone());
        created
    }
}

/// Keeps route repair away from a container's interfaces until it is dropped.
struct Attaching<'a> {
    shared: &'a Shared,
    container: &'a str,
}

impl<'a> Attaching<'a> {
    fn begin(shared: &'a Shared, container: &'a str) -> Self {
        shared.attaching.lock().insert(container.to_owned());
        Self { shared, container }
    }
}

impl Drop for Attaching<'_> {
    fn drop(&mut self) {
        self.shared.attaching.lock().remove(self.container);
    }
}

impl Engine {
    /// Reconciles a container's interfaces with `requests`, leaving matching ones unchanged.
    ///
    /// Interfaces are named `eth0`, `eth1` and so on, in request order. The first non-internal
    /// network with the highest gateway priority provides the default route.
    ///
    /// # Errors
    ///
    /// Returns an error if the kernel rejects a change, or if firewall rules for a network remain
    /// missing. All new interfaces are removed in that case.
    pub async fn attach(
        &self,
        container: &str,
        netns: &Path,
        requests: &[AttachRequest],
    ) -> Result<(), NetworkError> {
        let needs_ipv6 = requests.iter().any(|request| request.network.subnet6.is_some());
        if needs_ipv6 && !self.shared.has_ipv6_firewall {
            return Err(NetworkError::NoIpv6Firewall);
        }
        if !requests.is_empty() {
            self.require_rules().await?;
        }
        self.require_networks(requests, NETWORK_WAIT_TIMEOUT).await?;

        self.wait_for_detach(container).await;
        let namespace: OwnedFd = fs::File::open(netns).map_err(NetworkError::io(netns))?.into();
        let path = self.state_file(container);
        let before = match fs::read_to_string(&path) {
            Ok(text) => interface_state::parse(&text),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(source) => return Err(NetworkError::Io { path, source }),
        };

        let plan = self.plan(container, &before, requests)?;
        let all = [plan.removed.as_slice(), plan.kept.as_slice(), plan.new.as_slice()].concat();
        let _attaching = Attaching::begin(&self.shared, container);
        // Record the interfaces before creating them, so that a restarted agent can find them.
        fs::write(&path, interface_state::serialize(&all)).map_err(NetworkError::io(&path))?;

        let attached = self.apply_plan(container, namespace, &plan).await;
        // A concurrent network removal would have missed the new interfaces.
        let attached = attached.and(self.require_networks(requests, Duration::ZERO).await);

        match &attached {
            // The state file already lists exactly the remaining interfaces.
            Ok(()) if plan.removed.is_empty() => {}
            Ok(()) => {
                let remaining = [plan.kept.as_slice(), plan.new.as_slice()].concat();
                fs::write(&path, interface_state::serialize(&remaining))
                    .map_err(NetworkError::io(&path))?;
            }
            // The first attach failed, so remove the state file too.
            Err(_) if before.is_empty() => {
                if let Err(error) = self.detach(container).await {
                    tracing::warn!(container.id = container, %error, "cannot clean up after a failed network attach");
                }
                self.wait_for_detach(container).await;
            }
            // A later attach failed, so undo only its additions.
            Err(_) => {
                for created in &plan.new {
                    self.delete_interface(created).await?;
                }
                let remaining = [plan.removed.as_slice(), plan.kept.as_slice()].concat();
                fs::write(&path, interface_state::serialize(&remaining))
                    .map_err(NetworkError::io(&path))?;
            }
        }

        attached.and(self.update_dns_client(container).await)
    }

    /// Waits until every requested network has firewall rules. Without them the container would not
    /// be isolated.
    async fn require_networks(
        &self,
        requests: &[AttachRequest],
        timeout: Duration,
    ) -> Result<(), NetworkError> {
        let mut applied = self.shared.applied_networks.subscribe();
        for AttachRequest { network, .. } in requests {
            let ready = applied.wait_for(|ids| ids.contains(&network.id));
            if tokio::time::timeout(timeout, ready).await.is_err() {
                return Err(NetworkError::NetworkNotApplied(network.name.clone()));
            }
        }
        Ok(())
    }

    /// Compares the recorded interfaces with `requests`. Also leases a DNS address for each LAN
    /// interface.
    fn plan(
        &self,
        container: &str,
        before: &[InterfaceRecord],
        requests: &[AttachRequest],
    ) -> Result<InterfacePlan, NetworkError> {
        let wanted = |interface: &InterfaceRecord| {
            requests.iter().any(|request| request.network.id == interface.network)
        };
        let (kept, removed): (Vec<InterfaceRecord>, Vec<InterfaceRecord>) =
            before.iter().cloned().partition(wanted);

        let default_route = default_route_index(requests, |_| true);
        let default_route6 =
            default_route_index(requests, |request| request.network.subnet6.is_some());
        // Published ports use the preferred interface that is not on a LAN network.
        let published = default_route_index(requests, |request| request.network.lan.is_none());
        let requested_names: Vec<&str> =
            requests.iter().filter_map(|request| request.settings.name.as_deref()).collect();

        // The names go into the state file, whose lines name host interfaces to delete.
        for name in &requested_names {
            shoal_proto::net::interface::device_name(name)?;
        }

        let mut plan = InterfacePlan { removed, kept, new: Vec::new(), interfaces: Vec::new() };
        for (number, request) in requests.iter().enumerate() {
            let AttachRequest { network, settings, .. } = request;
            let existing =
                plan.kept.iter().find(|interface| interface.network == network.id).cloned();
            let is_new = existing.is_none();
            let outer = self.shared.names.veth(container, &network.id);
            let outer = existing.as_ref().map_or(outer, |existing| existing.outer.clone());
            let dns =
                network.lan.as_ref().map(|_| self.dns_veth(request, &outer, is_new)).transpose()?;

            let record = match existing {
                Some(existing) => existing,
                None => plan.add_record(request, outer, dns.as_ref(), &requested_names),
            };

            plan.interfaces.push(Interface {
                inner: record.inner,
                outer: record.outer,
                address: request.address,
                network: network.clone(),
                is_new,
                ipv6: network.ipv6_net_for(request.address),
                is_published: published == Some(number),
                is_default: default_route == Some(number),
                is_ipv6_default: default_route6 == Some(number),
                mtu: request.mtu,
                mac: settings.mac.unwrap_or_else(|| name::hardware_address(request.address)),
                link_local: settings.link_local.clone(),
                sysctls: settings.sysctls.clone(),
                is_router: settings.is_router,
            });
            plan.interfaces.extend(dns);
        }
        Ok(plan)
    }

    /// Returns the veth through which a container on a LAN network reaches the DNS server.
    fn dns_veth(
        &self,
        request: &AttachRequest,
        outer: &str,
        is_new: bool,
    ) -> Result<Interface, NetworkError> {
        let address = self.with_dns_leases(|leases| leases.lease(request.address));
        let address = address
            .ok_or_else(|| NetworkError::TooManyLanInterfaces(request.network.name.clone()))?;

        let host_number = address.to_bits() & dns_network().subnet.hostmask().to_bits();
        Ok(Interface {
            inner: format!("dns{host_number}"),
            outer: outer.to_owned(),
            address,
            network: dns_network(),
            is_new,
            ipv6: None,
            is_published: false,
            is_default: false,
            is_ipv6_default: false,
            mtu: None,
            mac: name::hardware_address(address),
            link_local: Vec::new(),
            sysctls: Vec::new(),
            is_router: false,
        })
    }

    async fn create_interface(
        &self,
        namespace: &OwnedFd,
        interface: &Interface,
    ) -> Result<(), NetworkError> {
        let Shared { netlink, antispoof, guard, .. } = &*self.shared;
        if let Some(settings) = &interface.network.lan {
            return lan::add(netlink, namespace, interface, settings).await;
        }
        veth::add_veth(netlink, antispoof, namespace, interface).await?;
        guard.add_to_veth(netlink, link::index(&interface.outer)?).await?;
        match interface.network.id.as_str() {
            DNS_NETWORK => lan::restrict_to_dns(netlink, &interface.outer).await?,
            _ => self.connect_port(interface).await?,
        }
        veth::activate(netlink, interface).await
    }

    async fn apply_plan(
        &self,
        container: &str,
        namespace: OwnedFd,
        plan: &InterfacePlan,
    ) -> Result<(), NetworkError> {
        // The DNS server must know a new address before the container can use it.
        self.update_dns_client(container).await?;
        for interface in &plan.interfaces {
            if interface.is_new {
                self.create_interface(&namespace, interface).await?;
            }
        }
        for removed in &plan.removed {
            self.delete_interface(removed).await?;
        }
        addressing::set_up_inside(namespace, plan.interfaces.clone()).await?;
        for created in &plan.new {
            link::await_operational(&self.shared.netlink, &created.outer).await?;
        }
        Ok(())
    }

    async fn delete_interface(&self, interface: &InterfaceRecord) -> Result<(), NetworkError> {
        self.disconnect_port(&interface.outer).await;
        lan::delete(&self.shared.netlink, interface).await?;
        link::delete(&self.shared.netlink, &interface.outer).await
    }

    pub(super) fn state_file(&self, container: &str) -> PathBuf {
        self.shared.config.state_dir.join("containers").join(container)
    }

    /// Removes a container's interfaces, if it has any.
    ///
    /// Deletion takes tens of milliseconds and finishes in the background. The interfaces are set
    /// down before this returns: a socket passed to another container could otherwise start flows
    /// that the address's next owner would inherit.
    ///
    /// # Errors
    ///
    /// Returns an error if the interface state file cannot be read.
    pub async fn detach(&self, container: &str) -> Result<(), NetworkError> {
        self.remove_interfaces(container).await?;
        self.remove_dns_client(container).await;
        Ok(())
    }

    async fn remove_interfaces(&self, container: &str) -> Result<(), NetworkError> {
        let path = self.state_file(container);
        let record = match fs::read_to_string(&path) {
            Ok(record) => record,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(source) => return Err(NetworkError::Io { path, source }),
        };

        let interfaces = interface_state::parse(&record);
        for device in &interfaces {
            self.disconnect_port(&device.outer).await;
            if let Err(error) = lan::delete(&self.shared.netlink, device).await {
                tracing::warn!(container.id = container, %error, "cannot delete the container's LAN interface");
            }
            if let Err(error) = link::take_down(&self.shared.netlink, &device.outer).await {
                tracing::warn!(container.id = container, %error, "cannot set the interface down before deleting it");
            }
        }
        self.shared
            .flows
            .mark_detached(interfaces.iter().flat_map(|interface| &interface.addresses));

        let mut detaching = self.shared.detaching.lock().await;
        detaching.retain(|_, work| !work.is_finished());
        if detaching.contains_key(container) {
            return Ok(());
        }

        let netlink = self.shared.deletions.clone();
        let id = container.to_owned();
        let work = shoal_spawn::task(async move {
            for device in interfaces {
                if let Err(error) = link::delete(&netlink, &device.outer).await {
                    tracing::warn!(container.id = id, %error, "cannot delete the container's interface");
                    return;
                }
            }
            // Remove the file last, so that a restarted agent can finish the cleanup.
            if let Err(error) = shoal_files::reclaim::file(&path, || fs::remove_file(&path)) {
                tracing::warn!(container.id = id, %error, "cannot remove the interface state file");
            }
        });
        detaching.insert(container.to_owned(), work);
        Ok(())
    }

    /// Detaches all containers from networks that are being removed. A leftover interface would be
    /// unfiltered and would become part of the next network that uses the subnet.
    pub(super) async fn detach_from(&self, networks: &[&str]) -> Result<(), NetworkError> {
        if networks.is_empty() {
            return Ok(());
        }
        for container in self.containers()? {
            self.retain_interfaces(&container, |network| !networks.contains(&network)).await?;
        }
        Ok(())
    }

    /// Synchronously detaches a container from every network whose ID `wanted` rejects. Works from
    /// the host side, so the container cannot interfere.
    ///
    /// # Errors
    ///
    /// Returns an error if an interface cannot be deleted or the state file cannot be written.
    pub async fn retain_interfaces(
        &self,
        container: &str,
        wanted: impl Fn(&str) -> bool,
    ) -> Result<(), NetworkError> {
        let path = self.state_file(container);
        // The container may have been detached concurrently.
        let all = interface_state::parse(&fs::read_to_string(&path).unwrap_or_default());
        let (kept, removed): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|interface| wanted(&interface.network));
        if removed.is_empty() {
            return Ok(());
        }
        for device in removed {
            self.delete_interface(&device).await?;
        }
        if let Ok(mut file) = fs::File::options().write(true).truncate(true).open(&path) {
            file.write_all(interface_state::serialize(&kept).as_bytes())
                .map_err(NetworkError::io(&path))?;
        }
        self.update_dns_client(container).await
    }

    /// Returns whether assigning `address` would first wait for a scan of the conntrack table.
    #[must_use]
    pub fn awaits_cleanup(&self, address: Ipv4Addr) -> bool {
        self.shared.flows.is_pending(address.into())
    }

    /// Waits for a pending deletion of the container's interfaces, whose names will be reused.
    async fn wait_for_detach(&self, container: &str) {
        let work = self.shared.detaching.lock().await.remove(container);
        if let Some(work) = work {
            // The task logs its own errors.
            let _ = work.await;
        }
    }

    /// Returns the IDs of all attached containers, including those from previous runs.
    ///
    /// # Errors
    ///
    /// Returns an error if the state directory cannot be read.
    pub fn containers(&self) -> Result<Vec<String>, NetworkError> {
        let dir = self.shared.config.state_dir.join("containers");
        let read = fs::read_dir(&dir).map_err(NetworkError::io(&dir))?;
        Ok(read.filter_map(|entry| entry.ok()?.file_name().into_string().ok()).collect())
    }
}
