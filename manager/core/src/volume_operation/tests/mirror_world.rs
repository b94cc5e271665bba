//! A cluster with mirrored volumes, whose nodes follow their records at once.

use std::net::Ipv4Addr;
use std::num::NonZeroU64;

use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::v1::{
    ClusterState, EncryptionMode, MirrorCapability, MirrorConnection, MirrorDisk, MirrorPosition,
    MirrorReport, MirrorStandby, MirrorState, NodeEncryption, NodeRole, VolumeMirror,
};

use super::*;
use crate::rules::encryption;
use crate::{mirror, store};

pub(super) const THIRD: u128 = 3;
/// More rounds than any scenario needs to converge.
const MAX_ROUNDS: usize = 20;

impl World {
    /// Converts the volumes of [`World::new`] in a cluster of three capable nodes.
    pub(super) fn mirrored(managers: u8) -> Self {
        let mut world = Self::new(|_| {});
        let encryption = Some(encryption::new_setting(EncryptionMode::On, 1));
        let state = ClusterState { protocol: PROTOCOL_VERSION, encryption, ..Default::default() };
        world.0.put(store::Cluster { meta: store::Meta::default(), state });
        world.0.put(node(THIRD));
        for number in 1..=3 {
            world.edit_node(number.into(), |node| {
                node.description.protocol = PROTOCOL_VERSION;
                node.status.mirror_capability = Some(MirrorCapability::default());
                node.status.encryption = Some(NodeEncryption::default());
                node.overlay_address = Some(Ipv4Addr::new(169, 254, 192, number));
                if number <= managers {
                    node.raft_id = NonZeroU64::new(number.into());
                    node.spec.set_role(NodeRole::Manager);
                }
            });
        }
        world.convert(1 << 30);
        world
    }

    pub(super) fn convert(&mut self, mirror_bytes: u64) {
        self.0.commit(|store, context, changes| {
            let all = store.volumes().map(|volume| Volume { mirror_bytes, ..(**volume).clone() });
            let volumes = all.filter(|volume| needs_conversion(store, volume)).collect();
            start_conversion(store, volumes, context, changes).unwrap()
        });
        self.settle();
    }

    pub(super) fn settle(&mut self) {
        self.run_until(|_| false);
    }

    /// Runs one leader and the nodes. Returns whether `is_done` became true.
    pub(super) fn run_until(&mut self, mut is_done: impl FnMut(&Self) -> bool) -> bool {
        let (mut control, mut uptime) = (Control::new(&self.0.store), Duration::ZERO);
        for _ in 0..MAX_ROUNDS {
            if is_done(self) {
                return true;
            }
            uptime += Duration::from_secs(3);
            control.resync(&self.0.store);
            let pass = self.0.with(|store, context| control.run(store, uptime, context));
            self.0.apply(pass.changes);
            self.report_step("");
            self.report_copies();
            self.0.run_agents();
        }
        false
    }

    pub(super) fn report_copies(&mut self) {
        let store = self.0.store.clone();
        for old in store.nodes().filter(|node| node.is_connected()) {
            let mut node = (**old).clone();
            node.status.mirrors.clear();
            for volume in store.volumes().filter(|volume| volume.has_role_on(old.id)) {
                node.status.mirrors.extend(device_report(&store, volume, old.id));
                node.description.volumes.remove(&volume.name);
                if volume.node == Some(old.id) {
                    let (copy_id, mirror) = (volume.copy_id.clone(), volume.mirror.clone());
                    let copy = VolumeCopy { copy_id, mirror, ..VolumeCopy::default() };
                    node.description.volumes.insert(volume.name.clone(), copy);
                }
            }
            self.0.put(node);
        }
    }

    pub(super) fn set_state(&mut self, number: u128, state: NodeState) {
        self.edit_node(number, |node| node.status.set_state(state));
    }

    pub(super) fn host(&self, number: u128) -> &Node {
        self.0.store.node(NodeId::from_bits(number)).unwrap()
    }

    pub(super) fn is_protected(&self) -> bool {
        self.0.store.volumes().all(|volume| mirror::is_protected(&self.0.store, volume))
    }
}

fn device_report(store: &Store, volume: &Volume, node: NodeId) -> Option<(String, MirrorReport)> {
    let mirror = volume.mirror.as_ref()?;
    if mirror::incapability(store.node(node)?).is_some() {
        return Some((mirror.id.clone(), offline_report(mirror)));
    }

    let is_up = |id: Option<NodeId>| {
        let node = id.and_then(|id| store.node(id));
        node.is_some_and(|node| node.is_connected() && mirror::incapability(node).is_none())
    };
    let is_paired = !matches!(mirror.state(), MirrorState::Standalone | MirrorState::FailingOver);
    let is_connected =
        is_paired && !mirror.excluding && is_up(volume.node) && is_up(volume.standby());
    let is_primary = volume.node == Some(node);
    let mut report = MirrorReport {
        epoch: mirror.epoch,
        attachment_id: node.to_string(),
        primary: is_primary && !mirror.demoting,
        mounted: is_primary && !mirror.demoting,
        requests_exclusion: is_primary && is_paired && !is_connected,
        connection: MirrorConnection::Standalone.into(),
        disk: MirrorDisk::UpToDate.into(),
        size_bytes: mirror.size_bytes,
        ..MirrorReport::default()
    };
    if is_connected {
        report.set_connection(MirrorConnection::Connected);
        report.set_peer_disk(MirrorDisk::UpToDate);
    } else if !is_primary && is_standby_new(mirror) {
        report.set_disk(MirrorDisk::Inconsistent);
    }
    Some((mirror.id.clone(), report))
}

/// Returns whether the standby has just created a copy that is yet to receive every block.
fn is_standby_new(mirror: &VolumeMirror) -> bool {
    let has_never_synced =
        |standby: &MirrorStandby| !standby.first && standby.attachment_id.is_empty();
    // A former primary has no recorded attachment either.
    mirror.primary_attachment_id.is_empty() && mirror.standby.as_ref().is_some_and(has_never_synced)
}

/// Returns the report of a node that has a complete copy, but no DRBD.
fn offline_report(mirror: &VolumeMirror) -> MirrorReport {
    let epoch = mirror.standby.as_ref().map_or(0, |standby| standby.synced_epoch);
    MirrorReport {
        epoch: mirror.epoch,
        disk: MirrorDisk::Consistent.into(),
        position: Some(MirrorPosition { epoch, ..MirrorPosition::default() }),
        error: "the kernel has no drbd module".to_owned(),
        ..MirrorReport::default()
    }
}
