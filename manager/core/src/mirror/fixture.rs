//! A protected mirror whose record and reports a test edits, without running the control loop.

use std::net::Ipv4Addr;
use std::num::NonZeroU64;

use shoal_proto::v1::{
    EncryptionMode, MirrorCapability, MirrorConnection, MirrorDisk, MirrorReport, MirrorStandby,
    MirrorState, MirrorVerification, MirrorVerificationResult, NodeEncryption, NodeState,
    VolumeMirror, VolumeState,
};
use shoal_proto::{NodeId, PROTOCOL_VERSION, VolumeId};

use crate::rules::encryption;
use crate::store::{Node, Volume};
use crate::testing::{Cluster, edge_cluster, node};

pub(crate) const PRIMARY: u128 = 1;
pub(crate) const STANDBY: u128 = 2;
pub(crate) const SIZE: u64 = 1 << 30;

/// The change that one row of a table makes.
pub(crate) type Edit = fn(&mut MirrorFixture);

/// The volume `data` in a cluster of three managers, on `node-1` with a standby on `node-2`.
pub(crate) struct MirrorFixture {
    pub(crate) volume: Volume,
    pub(crate) primary: MirrorReport,
    pub(crate) standby: MirrorReport,
    nodes: Vec<Node>,
}

impl MirrorFixture {
    pub(crate) fn new(edit: Edit) -> Self {
        let mut volume = Volume::with_id(VolumeId::from_bits(1), "data");
        volume.relocate(&node(PRIMARY), "copy".to_owned(), VolumeState::Ready);
        volume.mirror_bytes = SIZE;
        volume.mirror = Some(protected_mirror());

        let mut fixture = Self {
            volume,
            primary: MirrorReport { primary: true, mounted: true, ..connected_report("primary") },
            standby: connected_report("standby"),
            nodes: (1..=3).map(manager).collect(),
        };
        edit(&mut fixture);
        fixture
    }

    pub(crate) fn mirror(&mut self) -> &mut VolumeMirror {
        self.volume.mirror.as_mut().unwrap()
    }

    pub(crate) fn verification(&mut self) -> &mut MirrorVerification {
        self.mirror().verification.get_or_insert_default()
    }

    pub(crate) fn node(&mut self, number: u128) -> &mut Node {
        self.nodes.iter_mut().find(|node| node.id.bits() == number).unwrap()
    }

    pub(crate) fn stop_node(&mut self, number: u128) {
        self.node(number).status.set_state(NodeState::Down);
    }

    pub(crate) fn remove_node(&mut self, number: u128) {
        self.nodes.retain(|node| node.id.bits() != number);
    }

    /// Disconnects the copies, and puts the record in `state`.
    pub(crate) fn disconnect(&mut self, state: MirrorState) {
        self.mirror().set_state(state);
        self.primary.set_connection(MirrorConnection::Standalone);
        self.standby.set_connection(MirrorConnection::Standalone);
    }

    /// Attaches the primary's disk again, as after a power cut.
    pub(crate) fn interrupt(&mut self, state: MirrorState) {
        self.disconnect(state);
        self.primary.attachment_id = "new".to_owned();
        (self.primary.primary, self.primary.mounted) = (false, false);
    }

    /// Records a difference of two blocks, which is repaired from the node `trusted`.
    pub(crate) fn differ(&mut self, trusted: Option<u128>) {
        self.verification().set_result(MirrorVerificationResult::Different);
        self.verification().differing_bytes = 8192;
        let trusted = trusted.map(|number| NodeId::from_bits(number).to_string());
        self.mirror().trusted_node_id = trusted.unwrap_or_default();
    }

    /// Writes the objects to `cluster`.
    pub(crate) fn put(&self, cluster: &mut Cluster) {
        let mut settings = edge_cluster(&[]);
        settings.state.protocol = PROTOCOL_VERSION;
        settings.state.encryption = Some(encryption::new_setting(EncryptionMode::On, 1));
        cluster.put(settings);

        for mut node in self.nodes.iter().cloned() {
            let report = match node.id.bits() {
                PRIMARY => Some(self.primary.clone()),
                STANDBY => Some(self.standby.clone()),
                _ => None,
            };
            node.status.mirrors.extend(report.map(|report| ("device".to_owned(), report)));
            cluster.put(node);
        }
        cluster.put(self.volume.clone());
    }

    pub(crate) fn cluster(&self) -> Cluster {
        let mut cluster = Cluster::default();
        self.put(&mut cluster);
        cluster
    }
}

fn manager(number: u8) -> Node {
    let mut node = Node { raft_id: NonZeroU64::new(number.into()), ..node(number.into()) };
    node.overlay_address = Some(Ipv4Addr::new(169, 254, 192, number));
    node.description.protocol = PROTOCOL_VERSION;
    node.status.encryption = Some(NodeEncryption::default());
    node.status.mirror_capability = Some(MirrorCapability::default());
    node
}

fn protected_mirror() -> VolumeMirror {
    let standby = MirrorStandby {
        node_id: NodeId::from_bits(STANDBY).to_string(),
        node_name: "node-2".to_owned(),
        attachment_id: "standby".to_owned(),
        synced_epoch: 5,
        ..MirrorStandby::default()
    };
    VolumeMirror {
        id: "device".to_owned(),
        state: MirrorState::Protected.into(),
        epoch: 5,
        size_bytes: SIZE,
        standby: Some(standby),
        checks_copies: true,
        verification: Some(MirrorVerification {
            // Far enough ahead that no verification is due.
            compared_at: Some(shoal_proto::Timestamp { seconds: u32::MAX.into(), nanos: 0 }),
            ..MirrorVerification::default()
        }),
        ..VolumeMirror::default()
    }
}

fn connected_report(attachment_id: &str) -> MirrorReport {
    MirrorReport {
        epoch: 5,
        attachment_id: attachment_id.to_owned(),
        connection: MirrorConnection::Connected.into(),
        disk: MirrorDisk::UpToDate.into(),
        peer_disk: MirrorDisk::UpToDate.into(),
        size_bytes: SIZE,
        ..MirrorReport::default()
    }
}
