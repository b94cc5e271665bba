//! The WireGuard interface. It is created on the host, where its UDP socket stays, and then moved
//! into the tunnel's namespace.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant, SystemTime};

use futures_util::TryStreamExt;
use ipnet::IpNet;
use rtnetlink::{Handle, LinkUnspec, LinkWireguard, RouteMessageBuilder};
use shoal_proto::net::WIREGUARD_PORT;

use super::config::{self, Change, Peers, State};
use super::keys::PrivateKey;
use super::namespace::Namespace;
use super::{netlink, tuning, userspace};
use crate::error::NetworkError;
use crate::kernel::{link, rtnl};
use crate::model::desired::Protocol;
use crate::model::encryption::PublicKey;

/// Time after which the first handshake with a peer is started again. If both sides start it at
/// once, both attempts fail, and WireGuard itself retries only after five seconds.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(700);
const MAX_HANDSHAKE_RETRIES: u8 = 3;
/// Time for the owner of a deleted interface to release its port.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A WireGuard interface and its applied configuration.
pub(super) struct Device {
    name: String,
    /// `None` if wireguard-go provides the interface.
    kernel: Option<netlink::Client>,
    pub(super) address: Ipv4Addr,
    private_key: Option<PrivateKey>,
    peers: Peers,
    /// Start time and retry count of the first handshakes that this node is responsible for.
    connecting: BTreeMap<PublicKey, (Instant, u8)>,
    /// Index of the VXLAN interface for which [`Self::tune`] has finished.
    tuned_overlay: Option<u32>,
}

impl Device {
    /// Adopts the interface in `namespace`, or creates it if it is missing or does not respond.
    pub(super) async fn open(
        host: &Handle,
        namespace: &Namespace,
        address: Ipv4Addr,
        mtu: u32,
    ) -> Result<Self, NetworkError> {
        let mut device = Self {
            name: namespace.device.clone(),
            kernel: namespace.wireguard().ok(),
            address,
            private_key: None,
            peers: Peers::new(),
            connecting: BTreeMap::new(),
            tuned_overlay: None,
        };

        if let Ok(state) = index(namespace).await.and_then(|_| device.state()) {
            device.private_key = state.private_key;
            for (key, peer) in state.peers {
                device.peers.insert(key, peer.address.unwrap_or(Ipv4Addr::UNSPECIFIED));
            }
        } else {
            delete(host, namespace).await?;
            device.create(host, namespace).await?;
        }

        bring_up(namespace, address, mtu).await?;
        Ok(device)
    }

    async fn create(&self, host: &Handle, namespace: &Namespace) -> Result<(), NetworkError> {
        let failed = || NetworkError::netlink("create the WireGuard interface");
        check_port()?;
        if self.kernel.is_some() {
            let message = LinkWireguard::new(&self.name).build();
            host.link().add(message).execute().await.map_err(failed())?;
        } else {
            let program = shoal_findings::program::WIREGUARD_GO.find()?.path;
            userspace::start(&program, &self.name).await.map_err(NetworkError::Wireguard)?;
        }
        let message = LinkUnspec::new_with_index(link::index(&self.name)?);
        let message = message.setns_by_fd(namespace.file.as_raw_fd()).build();
        host.link().set(message).execute().await.map_err(failed())
    }

    /// Applies the differences from the current configuration.
    pub(super) fn configure(&mut self, key: PrivateKey, peers: Peers) -> Result<(), NetworkError> {
        if self.private_key != Some(key) {
            self.set(&Change::Reset(key))?;
            self.private_key = Some(key);
            self.peers.clear();
            // A reset reopens the sockets.
            self.tuned_overlay = None;
        }

        for change in config::peer_changes(&self.peers, &peers) {
            self.set(&change)?;
            // Only one side retries, so that the handshakes do not collide again.
            if let Change::AddPeer(key, address) = change
                && self.address < address
            {
                self.connecting.insert(key, (Instant::now(), 0));
            }
        }
        self.peers = peers;
        Ok(())
    }

    /// Fails if the interface is gone. Otherwise, retries overdue first handshakes.
    pub(super) async fn check(&mut self, namespace: &Namespace) -> Result<(), NetworkError> {
        index(namespace).await?;
        if self.connecting.is_empty() {
            return Ok(());
        }

        let handshakes = self.handshakes()?;
        for (key, (started, retries)) in std::mem::take(&mut self.connecting) {
            let pending = self.peers.get(&key).filter(|peer| !handshakes.contains_key(*peer));
            let Some(&address) = pending else { continue };
            if started.elapsed() < HANDSHAKE_TIMEOUT {
                self.connecting.insert(key, (started, retries));
            } else if retries < MAX_HANDSHAKE_RETRIES {
                self.set(&Change::RemovePeer(key))?;
                self.set(&Change::AddPeer(key, address))?;
                self.connecting.insert(key, (Instant::now(), retries + 1));
            }
        }
        Ok(())
    }

    /// Applies the [`tuning`] of wireguard-go once. A failure only costs throughput.
    pub(super) fn tune(&mut self, overlay: &str) {
        if self.kernel.is_some() {
            return;
        }
        let index = link::index(overlay).ok();
        if index.is_none() || index == self.tuned_overlay {
            return;
        }
        let tune = || tuning::merge_segments(overlay).and(tuning::enlarge_buffers(&self.name));
        match rtnl::call(tune) {
            // The tuning has not finished, so the next call tries again.
            Ok(false) => return,
            Ok(true) => {}
            Err(error) => tracing::info!(%error, "cannot tune wireguard-go for throughput"),
        }
        self.tuned_overlay = index;
    }

    pub(super) fn handshakes(&self) -> Result<BTreeMap<Ipv4Addr, SystemTime>, NetworkError> {
        let peers = self.state()?.peers.into_values();
        Ok(peers.filter_map(|peer| peer.address.zip(peer.handshake)).collect())
    }

    fn state(&self) -> Result<State, NetworkError> {
        let state = rtnl::call(|| match &self.kernel {
            Some(kernel) => kernel.get(&self.name),
            None => userspace::get(&self.name),
        });
        state.map_err(NetworkError::Wireguard)
    }

    fn set(&self, change: &Change) -> Result<(), NetworkError> {
        let result = rtnl::call(|| match &self.kernel {
            Some(kernel) => kernel.set(&self.name, change),
            None => userspace::set(&self.name, change),
        });
        result.map_err(NetworkError::Wireguard)
    }
}

/// Fails if the port is in use, which wireguard-go does not report reliably.
fn check_port() -> Result<(), NetworkError> {
    let port = WIREGUARD_PORT;
    let protocol = Protocol::Udp;
    let bound = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port));
    bound.map(drop).map_err(|source| NetworkError::Port { port, protocol, address: None, source })
}

async fn index(namespace: &Namespace) -> Result<u32, NetworkError> {
    let mut found = namespace.netlink.link().get().match_name(namespace.device.clone()).execute();
    let found = found.try_next().await.and_then(|link| link.ok_or(rtnetlink::Error::RequestFailed));
    Ok(found.map_err(NetworkError::netlink("find the WireGuard interface"))?.header.index)
}

/// Gives the interface the node's address and the namespace's default route.
async fn bring_up(namespace: &Namespace, address: Ipv4Addr, mtu: u32) -> Result<(), NetworkError> {
    let failed = || NetworkError::netlink("bring the WireGuard interface up");
    let netlink = &namespace.netlink;
    let index = index(namespace).await?;
    let up = LinkUnspec::new_with_index(index).mtu(mtu).up().build();
    netlink.link().set(up).execute().await.map_err(failed())?;
    let address = IpNet::from(IpAddr::V4(address));
    link::add_address(netlink, index, address).await?;
    for old in link::addresses(netlink, index).await? {
        if old != address {
            link::remove_address(netlink, index, old).await?;
        }
    }
    let route = RouteMessageBuilder::<Ipv4Addr>::new().output_interface(index).build();
    link::add_route(netlink, route).await.map_err(failed())
}

/// Deletes the interface if it exists, which also stops wireguard-go.
pub(super) async fn delete(host: &Handle, namespace: &Namespace) -> Result<(), NetworkError> {
    // An interrupted run may have left the interface on the host.
    link::delete(host, &namespace.device).await?;
    if let Ok(index) = index(namespace).await {
        let deleted = namespace.netlink.link().del(index).execute().await;
        deleted.map_err(NetworkError::netlink("delete the WireGuard interface"))?;
        let begin = Instant::now();
        while check_port().is_err() && begin.elapsed() < RELEASE_TIMEOUT {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    // The socket only remains if wireguard-go was killed.
    let _ = std::fs::remove_file(userspace::socket(&namespace.device));
    Ok(())
}
