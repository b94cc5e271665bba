//! Tests placement, growth and messages. The simulation tests the protocol under faults.

mod checks;
mod groups;
mod older_nodes;

use std::net::Ipv4Addr;
use std::num::NonZeroU64;
use std::time::Duration;

use prost::Message;
use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::v1::{
    EncryptionMode, MirrorCapability, MirrorConnection, MirrorDisk, Mount, MountType,
    NodeAvailability, NodeEncryption, NodeState, StackVolume, VolumeCopy, VolumeMirror,
    VolumeProtection,
};
use shoal_proto::volume::mirror::PORTS;

use super::*;
use crate::control_loops::Control;
use crate::dispatch::assignment::Assignments;
use crate::dispatch::catalog::Catalog;
use crate::rules::encryption;
use crate::store::Node;
use crate::testing::{
    Cluster, edge_cluster, host_port, node, service, spec_of, stack, task_spec_of,
};

const SIZE: u64 = 1 << 30;
const PRIMARY: u128 = 2;

struct World {
    cluster: Cluster,
    control: Control,
    uptime: Duration,
}

impl World {
    /// Schedules a service with a mirrored volume on five managers, of which the first lacks DRBD.
    fn new() -> Self {
        let mut cluster = Cluster::default();
        let mut settings = edge_cluster(&[]);
        settings.state.encryption = Some(encryption::new_setting(EncryptionMode::On, 1));
        cluster.put(settings);
        for number in 1..=5_u8 {
            let mut node = Node { raft_id: NonZeroU64::new(number.into()), ..node(number.into()) };
            node.overlay_address = Some(Ipv4Addr::new(169, 254, 192, number));
            node.description.protocol = PROTOCOL_VERSION;
            node.status.encryption = Some(NodeEncryption::default());
            let missing = if number == 1 { "no DRBD" } else { "" }.to_owned();
            node.status.mirror_capability = Some(MirrorCapability { missing });
            cluster.put(node);
        }
        let (mut stack, mut db) = (stack(1, "app"), service(1, "db", 1));
        let declared =
            StackVolume { name: "data".into(), mirror_bytes: SIZE, ..Default::default() };
        std::sync::Arc::make_mut(&mut stack.spec).volumes.push(declared);
        let mut mount = Mount { source: "data".into(), target: "/data".into(), ..Mount::default() };
        mount.set_type(MountType::Volume);
        task_spec_of(&mut db).container.as_mut().unwrap().mounts.push(mount);
        cluster.put(stack);
        cluster.put(db);
        let mut world =
            Self { control: Control::new(&cluster.store), cluster, uptime: Duration::ZERO };
        world.wait(0);
        world
    }

    fn wait(&mut self, seconds: u64) {
        self.uptime += Duration::from_secs(seconds);
        self.cluster.now += Duration::from_secs(seconds);
        for _ in 0..3 {
            self.control.resync(&self.cluster.store);
            let pass =
                self.cluster.with(|store, context| self.control.run(store, self.uptime, context));
            self.cluster.apply(pass.changes);
        }
    }

    fn volume(&self) -> Volume {
        (**self.cluster.store.volume_by_name("data").unwrap()).clone()
    }

    fn mirror(&self) -> VolumeMirror {
        self.volume().mirror.unwrap()
    }

    fn standby(&self) -> Option<u128> {
        self.volume().standby().map(|id| id.bits())
    }

    fn edit(&mut self, number: u128, edit: impl FnOnce(&mut Node)) {
        let mut node = (**self.cluster.store.node(NodeId::from_bits(number)).unwrap()).clone();
        edit(&mut node);
        self.cluster.put(node);
        self.wait(0);
    }

    /// Reports a working, disconnected copy, as changed by `edit`.
    fn report(&mut self, number: u128, edit: impl FnOnce(&mut MirrorReport)) {
        let mirror = self.mirror();
        let mut report = MirrorReport {
            epoch: mirror.epoch,
            attachment_id: number.to_string(),
            primary: number == PRIMARY,
            mounted: number == PRIMARY,
            connection: MirrorConnection::Standalone.into(),
            disk: MirrorDisk::UpToDate.into(),
            size_bytes: mirror.size_bytes,
            ..MirrorReport::default()
        };
        edit(&mut report);
        self.edit(number, |node| node.status.mirrors = [(mirror.id, report)].into());
    }

    fn confirm_copy(&mut self, mirror: Option<VolumeMirror>) {
        let copy = VolumeCopy { copy_id: self.volume().copy_id, mirror, ..VolumeCopy::default() };
        self.edit(PRIMARY, |node| node.description.volumes = [("data".into(), copy)].into());
    }

    fn serve(&mut self) {
        self.confirm_copy(Some(self.mirror()));
        self.report(PRIMARY, |_| {});
    }

    #[track_caller]
    fn assert_status(&self, protection: VolumeProtection, text: &str) {
        let status = status(&self.cluster.store, &self.volume()).unwrap();
        assert!(status.protection() == protection && status.message.contains(text), "{status:?}");
    }
}

#[test]
fn new_volume_gets_a_capable_primary_and_a_standby_in_another_zone() {
    let mut world = World::new();
    assert_eq!(world.volume().node, Some(NodeId::from_bits(PRIMARY)));
    for (number, zone) in [(1, "b"), (2, "a"), (3, "a"), (4, "b"), (5, "a")] {
        world.edit(number, |node| node.spec.labels = [("zone".into(), zone.into())].into());
    }
    world.serve();
    assert_eq!(world.standby(), Some(4));
}

#[test]
fn status_explains_why_no_node_is_the_standby() {
    let mut world = World::new();
    for number in 3..=5 {
        world.edit(number, |node| node.spec.set_availability(NodeAvailability::Drain));
    }
    world.serve();
    let expected = "node-5 is drained; node-1 cannot hold a mirror";
    world.assert_status(VolumeProtection::Unprotected, expected);
}

#[test]
fn port_is_not_one_that_a_service_publishes() {
    let (mut world, mut other) = (World::new(), service(2, "other", 0));
    spec_of(&mut other).ports = PORTS.skip(1).map(|port| host_port(port.into())).collect();
    world.cluster.put(other);
    world.serve();
    assert_eq!(world.mirror().standby.unwrap().port, u32::from(*PORTS.start()));
}

#[test]
fn each_node_is_tried_until_the_copy_fits() {
    let mut world = World::new();
    world.serve();
    for number in [3, 4, 5, 3] {
        assert_eq!(world.standby(), Some(number));
        world.report(PRIMARY, |_| {});
        world.report(number, |report| report.error = "disk full".into());
        world.assert_status(VolumeProtection::Unprotected, "disk full");
        world.wait(30);
    }
}

#[test]
fn standby_is_kept_while_the_primary_is_down() {
    let mut world = World::new();
    world.serve();
    world.edit(PRIMARY, |node| node.status.set_state(NodeState::Down));
    world.wait(3600);
    world.assert_status(VolumeProtection::Waiting, "the primary node-2 is down");
    world.edit(PRIMARY, |node| node.status.set_state(NodeState::Ready));
    assert_eq!(world.standby(), Some(3));
}

#[test]
fn volume_grows_only_when_both_nodes_have_the_space() {
    let mut world = World::new();
    world.serve();
    world.report(3, |_| {});
    world.cluster.put(Volume { mirror_bytes: 2 * SIZE, ..world.volume() });
    world.report(3, |report| report.growable_bytes = SIZE);
    world.report(PRIMARY, |report| report.growable_bytes = 2 * SIZE);
    world.assert_status(VolumeProtection::Syncing, "more free disk space on node-3");
    assert!(!world.mirror().excluding);
    world.report(3, |report| report.growable_bytes = 2 * SIZE);
    assert_eq!((world.mirror().excluding, world.mirror().size_bytes), (true, SIZE));
    world.report(PRIMARY, |report| {
        report.growable_bytes = 2 * SIZE;
        report.requests_exclusion = true;
    });
    assert_eq!((world.mirror().planned, world.mirror().size_bytes), (true, 2 * SIZE));
}

#[test]
fn unwritten_volume_gets_a_new_device_for_a_new_size() {
    let mut world = World::new();
    let old = world.mirror().id;
    world.cluster.put(Volume { mirror_bytes: 2 * SIZE, ..world.volume() });
    world.wait(0);
    assert!(world.mirror().id != old && world.mirror().size_bytes == 2 * SIZE);
}

#[test]
fn data_that_the_node_kept_in_a_plain_directory_is_unprotected() {
    let mut world = World::new();
    world.confirm_copy(None);
    world.assert_status(VolumeProtection::Unprotected, "plain directory");
}

#[test]
fn reports_are_bounded_and_accepted_only_from_nodes_with_a_copy() {
    let world = World::new();
    let report = MirrorReport { error: "x".repeat(100_000), ..MirrorReport::default() };
    let reports = [(world.mirror().id, report.clone()), ("other".into(), report)].into();
    let kept = |number| sanitize(&world.cluster.store, NodeId::from_bits(number), &reports);
    assert!(kept(3).is_empty());
    assert!(kept(PRIMARY).values().map(|report| report.error.len() <= MAX_TEXT_LEN).eq([true]));
}

#[test]
fn only_the_pair_receives_the_secret() {
    let mut world = World::new();
    world.serve();
    let (mut volume, secret) = (world.volume(), world.mirror().standby.unwrap().secret);
    volume.add_stale(&node(4), "old");
    world.cluster.put(volume);
    let store = &world.cluster.store;
    let knows_secret = |number| {
        let own =
            Assignments::for_node(store, &Catalog::from_store(store), NodeId::from_bits(number));
        String::from_utf8_lossy(&own.snapshot().encode_to_vec()).contains(&secret)
    };
    assert_eq!([PRIMARY, 3, 4].map(knows_secret), [true, true, false]);
}

#[test]
fn volume_stays_degraded_until_its_copies_connect() {
    let mut world = World::new();
    world.serve();
    world.report(PRIMARY, |_| {});
    world.report(3, |_| {});
    assert_eq!(world.mirror().state(), MirrorState::Syncing);
    let degraded_at = Some(world.cluster.with(|_, context| context.stamp()));
    let mirror = Some(VolumeMirror { degraded_at, ..world.mirror() });
    world.cluster.put(Volume { mirror, ..world.volume() });
    world.assert_status(VolumeProtection::Degraded, "");
    world.report(3, |report| report.set_connection(MirrorConnection::Connected));
    world.assert_status(VolumeProtection::Syncing, "catching up");
}

#[test]
fn volume_without_a_service_gets_no_standby() {
    let mut world = World::new();
    world.confirm_copy(Some(world.mirror()));
    world.cluster.put(service(1, "db", 0));
    world.wait(0);
    world.report(PRIMARY, |_| {});
    world.assert_status(VolumeProtection::Unprotected, "no service uses the volume");
}

#[test]
fn restored_record_gives_no_role_to_a_node_that_does_not_know_the_device() {
    for (primary, standby) in [(PRIMARY, 5), (5, PRIMARY)] {
        let mut world = World::new();
        world.confirm_copy(Some(world.mirror()));
        let mirror = Some(VolumeMirror { restored: true, ..world.mirror() });
        world.cluster.put(Volume { mirror, ..world.volume() });
        let [primary_id, standby_id] =
            [primary, standby].map(|id| NodeId::from_bits(id).to_string());
        let roles =
            MirrorRoles { epoch: 9, primary_id, standby_id, standalone: true, standby_count: 1 };
        world.report(PRIMARY, |report| report.roles = Some(roles));
        world.report(5, |report| report.roles = Some(MirrorRoles::default()));
        assert_ne!(world.standby(), Some(5));
        assert_eq!(world.mirror().restored, primary == 5);
    }
}
