//! Containers' interfaces: how they come and go. What was made is kept on disk, for the next engine.

use std::cmp::Reverse;
use std::fs;
use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::Engine;
use crate::endpoint::interface_state::{self, Recorded};
use crate::endpoint::veth::{self, Interface};
use crate::error::NetworkError;
use crate::kernel::link;
use crate::model::desired::Network;
use crate::model::name;

/// For a network that has just left the node with its last container, and comes back for the next.
const RETURN: Duration = Duration::from_secs(10);

/// An interface for a container.
#[derive(Debug, Clone)]
pub struct AttachRequest {
    /// On this network.
    pub network: Network,
    /// With this address.
    pub address: Ipv4Addr,
    /// The largest packets; none: the kernel's default.
    pub mtu: Option<u32>,
    /// What else somebody wants of it.
    pub settings: InterfaceSettings,
}

/// What is usual of an interface unless somebody wants something else.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct InterfaceSettings {
    /// Its hardware address; none: made of the address.
    pub mac: Option<[u8; 6]>,
    /// Its name in the container; none: the first of `eth0` and so on that is free.
    pub name: Option<String>,
    /// The network with the highest has the default route, of equals the first.
    pub gateway_priority: i32,
    /// Further addresses, which nobody else knows of.
    pub link_local: Vec<IpAddr>,
    /// Kernel parameters and their values; `IFNAME` stands for its name.
    pub sysctls: Vec<(String, String)>,
    /// It may send from all addresses that the host routes to it, and tell of packets that are too large.
    pub is_router: bool,
}

/// The place of the network that everything else goes by.
fn way_out(requests: &[AttachRequest], fits: impl Fn(&AttachRequest) -> bool) -> Option<usize> {
    let fit = requests.iter().enumerate();
    let fit = fit.filter(|(_, request)| !request.network.internal && fits(request));
    fit.max_by_key(|(place, one)| (one.settings.gateway_priority, Reverse(*place)))
        .map(|(place, _)| place)
}

/// How a container's interfaces change.
struct Plan {
    gone: Vec<Recorded>,
    kept: Vec<Recorded>,
    new: Vec<Recorded>,
    /// All that there are to be.
    interfaces: Vec<Interface>,
}

impl Engine {
    /// Gives a container these interfaces and no others: `eth0` and so on in the order of the
    /// requests, and the default route by the first network of the highest priority that has a way out. What it has already
    /// stays as it is.
    ///
    /// # Errors
    /// The kernel refuses, or the rules are gone or lack a network, and stay so; the container has none of the new interfaces then.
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
        self.require_networks(requests, RETURN).await?;
        self.settle(container).await;
        let namespace: OwnedFd = fs::File::open(netns).map_err(NetworkError::io(netns))?.into();
        let path = self.record(container);
        let before = match fs::read_to_string(&path) {
            Ok(text) => interface_state::parse(&text),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(source) => return Err(NetworkError::Io { path, source }),
        };
        let plan = self.plan(container, &before, requests);
        let all = [plan.gone.as_slice(), plan.kept.as_slice(), plan.new.as_slice()].concat();
        // Before they are there: an agent that starts anew finds what this one has made.
        fs::write(&path, interface_state::text(&all)).map_err(NetworkError::io(&path))?;
        let attached = self.attach_all(namespace, &plan).await;
        // One that has gone meanwhile has not found the new interfaces.
        let attached = attached.and(self.require_networks(requests, Duration::ZERO).await);
        match &attached {
            Ok(()) => {
                let stays = [plan.kept.as_slice(), plan.new.as_slice()].concat();
                fs::write(&path, interface_state::text(&stays)).map_err(NetworkError::io(&path))?;
            }
            Err(_) if before.is_empty() => {
                if let Err(error) = self.detach(container).await {
                    tracing::warn!(container.id = container, %error, "left over from a failed attach");
                }
                self.settle(container).await;
            }
            Err(_) => {
                for made in &plan.new {
                    link::delete(&self.shared.netlink, &made.outer).await?;
                }
                let stays = [plan.gone.as_slice(), plan.kept.as_slice()].concat();
                fs::write(&path, interface_state::text(&stays)).map_err(NetworkError::io(&path))?;
            }
        }
        attached
    }

    /// Without rules about its subnet a container would reach everything, and be reached.
    async fn require_networks(
        &self,
        requests: &[AttachRequest],
        patience: Duration,
    ) -> Result<(), NetworkError> {
        let mut in_force = self.shared.in_force.subscribe();
        for AttachRequest { network, .. } in requests {
            let is_there = in_force.wait_for(|ids| ids.contains(&network.id));
            if tokio::time::timeout(patience, is_there).await.is_err() {
                return Err(NetworkError::NotInForce(network.name.clone()));
            }
        }
        Ok(())
    }

    fn plan(&self, container: &str, before: &[Recorded], requests: &[AttachRequest]) -> Plan {
        let wanted = |one: &Recorded| requests.iter().any(|r| r.network.id == one.network);
        let (kept, gone): (Vec<Recorded>, Vec<Recorded>) = before.iter().cloned().partition(wanted);
        let way_out = way_out(requests, |_| true);
        let way_out6 = self::way_out(requests, |request| request.network.subnet6.is_some());
        let asked: Vec<&str> =
            requests.iter().filter_map(|request| request.settings.name.as_deref()).collect();
        let mut plan = Plan { gone, kept, new: Vec::new(), interfaces: Vec::new() };
        for (number, request) in requests.iter().enumerate() {
            let AttachRequest { network, settings, .. } = request;
            let known = plan.kept.iter().find(|one| one.network == network.id).cloned();
            let own = known.unwrap_or_else(|| {
                let made = Recorded {
                    outer: self.shared.names.veth(container, &network.id),
                    inner: request.settings.name.clone().unwrap_or_else(|| {
                        interface_state::free_name(plan.kept.iter().chain(&plan.new), &asked)
                    }),
                    network: network.id.clone(),
                    addresses: network.both(request.address).collect(),
                };
                plan.new.push(made.clone());
                made
            });
            plan.interfaces.push(Interface {
                inner: own.inner,
                outer: own.outer,
                address: request.address,
                prefix_length: network.subnet.prefix_len(),
                second: network.second_net(request.address),
                default_via: (way_out == Some(number)).then_some(network.gateway),
                default_second: way_out6 == Some(number),
                mtu: request.mtu,
                mac: settings.mac.unwrap_or_else(|| name::hardware_address(request.address)),
                link_local: settings.link_local.clone(),
                sysctls: settings.sysctls.clone(),
                is_router: settings.is_router,
            });
        }
        plan
    }

    async fn attach_all(&self, namespace: OwnedFd, plan: &Plan) -> Result<(), NetworkError> {
        let is_new =
            |interface: &&Interface| plan.new.iter().any(|made| made.outer == interface.outer);
        for interface in plan.interfaces.iter().filter(is_new) {
            veth::add_veth(&self.shared.netlink, &self.shared.antispoof, &namespace, interface)
                .await?;
        }
        for gone in &plan.gone {
            link::delete(&self.shared.netlink, &gone.outer).await?;
        }
        veth::set_up_inside(namespace, plan.interfaces.clone()).await?;
        for made in &plan.new {
            link::await_operational(&self.shared.netlink, &made.outer).await?;
        }
        Ok(())
    }

    pub(super) fn record(&self, container: &str) -> PathBuf {
        self.shared.config.state_dir.join("containers").join(container)
    }

    /// Takes a container's interfaces away; fine when it has none. The kernel takes tens of
    /// milliseconds to let go of a device, which happens after the return. They carry nothing by then: a socket of the container's
    /// may live on in another, and begin flows that the next holder of its address would get.
    ///
    /// # Errors
    /// The record of them can't be read.
    pub async fn detach(&self, container: &str) -> Result<(), NetworkError> {
        let path = self.record(container);
        let record = match fs::read_to_string(&path) {
            Ok(record) => record,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(source) => return Err(NetworkError::Io { path, source }),
        };
        let interfaces = interface_state::parse(&record);
        for device in &interfaces {
            if let Err(error) = link::take_down(&self.shared.netlink, &device.outer).await {
                tracing::warn!(container.id = container, %error, "an interface is up until it is gone");
            }
        }
        self.shared.flows.detached(interfaces.iter().flat_map(|one| &one.addresses));
        let mut detaching = self.shared.detaching.lock().await;
        detaching.retain(|_, work| !work.is_finished());
        if detaching.contains_key(container) {
            return Ok(());
        }
        let netlink = self.shared.netlink.clone();
        let id = container.to_owned();
        let work = tokio::spawn(async move {
            for device in interfaces {
                if let Err(error) = link::delete(&netlink, &device.outer).await {
                    tracing::warn!(container.id = id, %error, "an interface stays");
                    return;
                }
            }
            // Only now: an agent that starts anew finds what this one did not get to.
            if let Err(error) = fs::remove_file(&path) {
                tracing::warn!(container.id = id, %error, "a record of interfaces stays");
            }
        });
        detaching.insert(container.to_owned(), work);
        Ok(())
    }

    /// Takes all containers off networks that go. No rule would be about such an interface any more, and it would be on
    /// the next network that has its addresses.
    pub(super) async fn detach_from(&self, networks: &[&str]) -> Result<(), NetworkError> {
        if networks.is_empty() {
            return Ok(());
        }
        for container in self.containers()? {
            self.keep_interfaces(&container, |network| !networks.contains(&network)).await?;
        }
        Ok(())
    }

    /// Takes a container off all networks but those whose ids are `wanted`, from outside: nothing in it can stand in the way.
    /// They are gone when this returns.
    ///
    /// # Errors
    /// The kernel refuses, or the record of them can't be written.
    pub async fn keep_interfaces(
        &self,
        container: &str,
        wanted: impl Fn(&str) -> bool,
    ) -> Result<(), NetworkError> {
        let path = self.record(container);
        // It may be detached meanwhile.
        let all = interface_state::parse(&fs::read_to_string(&path).unwrap_or_default());
        let (kept, gone): (Vec<_>, Vec<_>) = all.into_iter().partition(|one| wanted(&one.network));
        if gone.is_empty() {
            return Ok(());
        }
        for device in gone {
            link::delete(&self.shared.netlink, &device.outer).await?;
        }
        if let Ok(mut file) = fs::File::options().write(true).truncate(true).open(&path) {
            file.write_all(interface_state::text(&kept).as_bytes())
                .map_err(NetworkError::io(&path))?;
        }
        Ok(())
    }

    /// Waits until interfaces of an earlier run, whose names are the same, are gone.
    async fn settle(&self, container: &str) {
        let work = self.shared.detaching.lock().await.remove(container);
        if let Some(work) = work {
            // What went wrong in it is logged there.
            let _ = work.await;
        }
    }

    /// The containers that were attached and not detached, by whichever engine.
    ///
    /// # Errors
    /// The state folder can't be read.
    pub fn containers(&self) -> Result<Vec<String>, NetworkError> {
        let dir = self.shared.config.state_dir.join("containers");
        let read = fs::read_dir(&dir).map_err(NetworkError::io(&dir))?;
        Ok(read.filter_map(|entry| entry.ok()?.file_name().into_string().ok()).collect())
    }
}
