//! The part of a volume's record that a node acts on.

use std::net::{IpAddr, SocketAddr};

use shoal_proto::v1::{ClusterVolume, MirrorVerification, VolumeMirror, VolumeState};

use crate::Link;

/// The desired state of one copy of a mirror.
#[derive(Debug, Clone, Copy)]
pub struct Assignment<'a> {
    /// The device's record.
    pub mirror: &'a VolumeMirror,
    /// ID of this node.
    pub node_id: &'a str,
    /// ID of the primary's node.
    pub primary_id: &'a str,
    /// Whether no container can have written to the device, so that it may be created and formatted.
    pub may_create: bool,
    /// The size that the volume asks for, which may exceed the size of the device.
    pub wanted_bytes: u64,
    /// Overlay addresses of this node and of its peer. `None` while there is no encrypted path.
    pub addresses: Option<(IpAddr, IpAddr)>,
}

impl<'a> Assignment<'a> {
    /// Returns the assignment of the node `node_id`, without addresses, if the volume has a mirror.
    #[must_use]
    pub fn new(volume: &'a ClusterVolume, node_id: &'a str) -> Option<Self> {
        Some(Self {
            mirror: volume.mirror.as_ref()?,
            node_id,
            primary_id: &volume.node_id,
            may_create: matches!(volume.state(), VolumeState::New | VolumeState::Reset),
            wanted_bytes: volume.mirror_bytes,
            addresses: None,
        })
    }

    /// Returns the ID of the other node of the pair.
    #[must_use]
    pub fn peer_id(&self) -> Option<&'a str> {
        if self.is_primary() { self.standby_id() } else { Some(self.primary_id) }
    }

    pub(crate) fn is_primary(&self) -> bool {
        self.node_id == self.primary_id
    }

    pub(crate) fn standby_id(&self) -> Option<&'a str> {
        self.mirror.standby.as_ref().map(|standby| standby.node_id.as_str())
    }

    pub(crate) fn link(&self) -> Option<Link<'a>> {
        let (standby, (local, peer)) = (self.mirror.standby.as_ref()?, self.addresses?);
        let port = u16::try_from(standby.port).ok()?;
        let (local, peer) = (SocketAddr::new(local, port), SocketAddr::new(peer, port));
        Some(Link { local, peer, secret: &standby.secret })
    }

    /// Returns the newest epoch that this node is known to have saved in its present role.
    pub(crate) fn saved_epoch(&self) -> u64 {
        if self.is_primary() {
            return self.mirror.primary_saved_epoch;
        }
        match &self.mirror.standby {
            Some(standby) if standby.node_id == self.node_id => standby.saved_epoch,
            _ => 0,
        }
    }

    pub(crate) fn running_verification(&self) -> Option<&'a MirrorVerification> {
        self.mirror.verification.as_ref().filter(|verification| verification.running)
    }
}
