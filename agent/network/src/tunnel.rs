//! The WireGuard tunnel that encrypts the overlay (docs/internals/networking.md#encryption).
//!
//! The tunnel interface and the VXLAN socket are in a private network namespace that has no other
//! link. VXLAN packets therefore cannot enter or leave it unencrypted, regardless of the host's
//! routes and firewall. In that namespace, each node has its advertised address.
//!
//! May depend on `model`, `error` and `kernel`.

mod config;
mod device;
mod keys;
mod namespace;
mod netlink;
mod tuning;
mod userspace;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use rtnetlink::Handle;
use shoal_proto::net::encryption::MAX_UNVERIFIED_PEERS;
use shoal_proto::v1::{EncryptionMode, NodeEncryption, WireguardKind};

use crate::error::NetworkError;
use crate::model::desired::{Desired, Overlay};
use crate::model::encryption::Encryption;
use device::Device;
use keys::KeyFile;
use namespace::Namespace;

/// Returns the WireGuard implementation that this host would use. May load the kernel module.
#[must_use]
pub fn wireguard_kind() -> WireguardKind {
    if netlink::Client::open().is_ok() {
        WireguardKind::Kernel
    } else if shoal_findings::program::WIREGUARD_GO.find().is_ok() {
        WireguardKind::Userspace
    } else {
        WireguardKind::None
    }
}

/// The applied tunnel state.
pub(crate) struct Tunnel {
    host: Handle,
    namespace_file: PathBuf,
    namespace: Option<Namespace>,
    device: Option<Device>,
    keys: KeyFile,
    /// Whether a WireGuard implementation has been found.
    is_supported: bool,
    /// `None` while the cluster's setting is unknown.
    status: Option<NodeEncryption>,
    /// Whether the other nodes know this node's newest key.
    is_published: bool,
    /// The peers with which a handshake is required, and whether each has its final key: a
    /// published key that the peer does not still have to replace in a key rotation.
    required: BTreeMap<Ipv4Addr, bool>,
}

impl Tunnel {
    pub(crate) fn new(host: Handle, state_dir: &Path, key_file: PathBuf) -> Self {
        Self {
            host,
            namespace_file: state_dir.join("tunnel"),
            namespace: None,
            device: None,
            keys: KeyFile::open(key_file),
            is_supported: false,
            status: None,
            is_published: false,
            required: BTreeMap::new(),
        }
    }

    /// Returns the state to report to the managers.
    pub(crate) fn status(&self) -> Option<&NodeEncryption> {
        self.status.as_ref()
    }

    /// Returns a netlink connection to the tunnel's namespace, if it exists.
    pub(crate) fn netlink(&self) -> Option<Handle> {
        self.namespace.as_ref().map(|namespace| namespace.netlink.clone())
    }

    /// Applies the desired state, adopting a tunnel from a previous run. `mtu` is the tunnel's MTU.
    pub(crate) async fn apply(&mut self, desired: &Desired, mtu: u32) -> Result<(), NetworkError> {
        let Some(wanted) = &desired.encryption else {
            self.status = None;
            return self.remove().await;
        };
        if wanted.mode == EncryptionMode::Off {
            self.status = Some(NodeEncryption::default());
            self.keys.delete()?;
            return self.remove().await;
        }

        let overlay = desired.overlay.as_ref().filter(|overlay| !overlay.peers.is_empty());
        let result = self.configure(wanted, overlay, mtu).await;
        let public_key = self.keys.newest();
        self.is_published = public_key.is_some() && public_key == wanted.published_key;
        self.required = required_peers(wanted, overlay);

        // A node stays verified, so that a join does not make every node send a report.
        let verified = self.status.take().is_some_and(|old| {
            old.verified && old.key_generation == wanted.key_generation && result.is_ok()
        });
        self.status = Some(NodeEncryption {
            mode: wanted.mode.into(),
            public_key: public_key.map(Vec::from).unwrap_or_default(),
            key_generation: wanted.key_generation,
            verified,
            unverified_peers: Vec::new(),
            error: result.as_ref().err().map(ToString::to_string).unwrap_or_default(),
        });
        self.verify();
        result
    }

    /// Selects the node's key. With an `overlay`, also sets up the interface and its peers, and
    /// without one removes the tunnel.
    async fn configure(
        &mut self,
        wanted: &Encryption,
        overlay: Option<&Overlay>,
        mtu: u32,
    ) -> Result<(), NetworkError> {
        // The namespace comes first: without WireGuard, the overlay's packets are dropped there.
        if overlay.is_none() {
            self.remove().await?;
        } else if self.namespace.is_none() {
            self.namespace = Some(Namespace::open(&self.namespace_file)?);
        }

        // A node without peers needs only its key.
        if overlay.is_some() && !self.is_supported {
            if wireguard_kind() == WireguardKind::None {
                return Err(NetworkError::NoWireguard);
            }
            self.is_supported = true;
        }
        let private_key = self.keys.select(wanted.key_generation, wanted.published_key)?;
        let (Some(overlay), Some(namespace)) = (overlay, &self.namespace) else { return Ok(()) };

        // After an error, the next attempt reads the interface's configuration again.
        let mut device = match self.device.take() {
            Some(device) if device.address == overlay.local_addr => device,
            _ => Device::open(&self.host, namespace, overlay.local_addr, mtu).await?,
        };
        let keys = wanted.keys.iter().filter(|(peer, _)| overlay.peers.contains_key(*peer));
        device.configure(private_key, keys.map(|(peer, key)| (key.public, *peer)).collect())?;
        self.device = Some(device);
        Ok(())
    }

    /// Records which required handshakes are outstanding.
    fn verify(&mut self) {
        let is_pending = |status: &NodeEncryption| {
            status.mode() != EncryptionMode::Off && !status.verified && status.error.is_empty()
        };
        if !self.status.as_ref().is_some_and(is_pending) || !self.is_published {
            return;
        }
        let handshakes = self.handshakes();
        let Some(status) = &mut self.status else { return };
        status.unverified_peers = self
            .required
            .iter()
            .filter(|(peer, has_final_key)| !**has_final_key || !handshakes.contains_key(*peer))
            .take(MAX_UNVERIFIED_PEERS)
            .map(|(peer, _)| peer.to_string())
            .collect();
        status.verified = status.unverified_peers.is_empty();
    }

    /// Checks the interface and its new peers. After an error, [`Self::apply`] repairs the tunnel.
    pub(crate) async fn check(&mut self) -> Result<(), NetworkError> {
        if let (Some(mut device), Some(namespace)) = (self.device.take(), &self.namespace) {
            device.check(namespace).await?;
            self.device = Some(device);
            self.verify();
        }
        Ok(())
    }

    /// Tunes the tunnel and the VXLAN interface `overlay`, which must run inside it.
    pub(crate) fn tune(&mut self, overlay: &str) {
        if let Some(device) = &mut self.device {
            device.tune(overlay);
        }
    }

    /// Returns the time of the last handshake with each peer that has completed one.
    pub(crate) fn handshakes(&self) -> BTreeMap<Ipv4Addr, SystemTime> {
        self.device.as_ref().and_then(|device| device.handshakes().ok()).unwrap_or_default()
    }

    /// Removes the tunnel, including that of a previous run. Keeps the key.
    pub(crate) async fn remove(&mut self) -> Result<(), NetworkError> {
        self.device = None;
        let namespace = match self.namespace.take() {
            Some(namespace) => namespace,
            None if self.namespace_file.exists() => Namespace::open(&self.namespace_file)?,
            None => return Ok(()),
        };
        device::delete(&self.host, &namespace).await?;
        namespace::remove(&self.namespace_file)
    }
}

/// Returns the peers with which a handshake is required, and whether each has its final key (see
/// `Tunnel::required`). A peer that cannot encrypt prevents turning encryption on, but not a key
/// rotation.
fn required_peers(wanted: &Encryption, overlay: Option<&Overlay>) -> BTreeMap<Ipv4Addr, bool> {
    let peers = overlay.into_iter().flat_map(|overlay| &overlay.peers);
    let ready = peers.filter(|(_, peer)| !peer.is_unresponsive);
    let required = ready.filter_map(|(address, _)| match wanted.keys.get(address) {
        Some(key) => Some((*address, !key.is_outdated)),
        None => (wanted.mode == EncryptionMode::Verifying).then_some((*address, false)),
    });
    required.collect()
}
