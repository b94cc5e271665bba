//! Operations on mirrors whose primary has no DRBD, or a disk that cannot be read in full.

use shoal_proto::v1::VolumeOperationKind as Kind;
use shoal_proto::v1::{MirrorCapability, MirrorDisk, MirrorReport, MirrorState, VolumeMirror};

use super::mirror_world::THIRD;
use super::*;
use crate::mirror;
use crate::volume::{self, VolumeError};

impl World {
    /// Sets what the nodes lack for DRBD, and lets them report. The leader does not run.
    fn set_missing(&mut self, nodes: &[u128], missing: &str) {
        for number in nodes {
            let capability = MirrorCapability { missing: missing.to_owned() };
            self.edit_node(*number, |node| node.status.mirror_capability = Some(capability));
        }
        self.report_copies();
    }

    fn remove_drbd(&mut self, nodes: &[u128]) {
        self.set_missing(nodes, "the kernel has no drbd module");
    }

    fn edit_mirrors(&mut self, edit: impl Fn(&mut VolumeMirror)) {
        for old in self.0.store.clone().volumes() {
            let mut volume = (**old).clone();
            volume.mirror.iter_mut().for_each(&edit);
            self.0.put(volume);
        }
    }

    fn edit_reports(&mut self, number: u128, edit: impl Fn(&mut MirrorReport)) {
        self.edit_node(number, |node| node.status.mirrors.values_mut().for_each(edit));
    }

    /// Returns whether an operation of this kind could read `data` on the source.
    fn can_read(&self, kind: Kind) -> bool {
        let source_node_id = NodeId::from_bits(SOURCE).to_string();
        let operation = VolumeOperation { kind: kind.into(), source_node_id, ..Default::default() };
        mirrored::check_sources(&self.0.store, &[Arc::new(self.data())], &operation).is_ok()
    }

    fn adopt_on(&mut self, number: u128) -> Result<Volume, VolumeError> {
        let node = self.host(number).clone();
        self.0
            .commit(|store, context, changes| volume::adopt(store, "data", &node, context, changes))
    }
}

#[test]
fn only_a_copy_with_every_write_replaces_its_mirror() {
    use MirrorState::{FailingOver, Protected, Standalone, Switching, Syncing};
    type Edit = fn(&mut MirrorReport);
    let sound: Edit = |_| {};
    let reverted: Edit = |report| report.reverted = true;
    let incomplete: Edit = |report| report.set_disk(MirrorDisk::Inconsistent);
    let missing: Edit = |report| report.set_disk(MirrorDisk::Unspecified);
    let attached: Edit = |report| report.attachment_id = "device".to_owned();

    let mut world = World::mirrored(3);
    for (case, state, edit, can_back_up, can_replace) in [
        ("standalone", Standalone, sound, true, true),
        ("syncing", Syncing, sound, true, false),
        ("protected", Protected, sound, true, false),
        ("failing over", FailingOver, sound, false, false),
        ("switching", Switching, sound, false, false),
        ("reverted", Standalone, reverted, false, false),
        ("incomplete", Standalone, incomplete, false, false),
        ("missing", Standalone, missing, false, false),
        ("has a device", Standalone, attached, false, false),
    ] {
        world.edit_mirrors(|mirror| mirror.set_state(state));
        world.remove_drbd(&[SOURCE, TARGET]);
        world.edit_reports(SOURCE, edit);

        let kinds = [Kind::Backup, Kind::OfflineBackup, Kind::Convert, Kind::Move, Kind::Switch];
        let expected = [can_back_up, can_back_up, can_replace, can_replace, false];
        assert_eq!(kinds.map(|kind| world.can_read(kind)), expected, "{case}");
    }
}

#[test]
fn mirror_is_backed_up_and_removed_without_drbd() {
    for (managers, checks_copies) in [(1, false), (3, true), (3, false)] {
        let mut world = World::mirrored(managers);
        world.edit_mirrors(|mirror| mirror.checks_copies = checks_copies);
        world.remove_drbd(&[SOURCE, TARGET, THIRD]);
        world.settle();
        let message = mirror::status(&world.0.store, &world.data()).unwrap().message;
        assert!(message.contains("--remove-mirrors"), "{message}");

        world.start(Kind::Backup, SOURCE);
        world.settle();
        assert_eq!(world.operation().phase(), VolumePhase::Succeeded);

        world.convert(0);
        world.assert_everything_is_on(SOURCE, &world.operation().error);
        assert_eq!(world.data().mirror, None);
    }
}

#[test]
fn protection_returns_with_drbd() {
    let mut world = World::mirrored(3);
    world.remove_drbd(&[SOURCE, TARGET]);
    world.settle();

    world.set_missing(&[SOURCE, TARGET], "");
    world.settle();
    assert!(world.is_protected(), "{:#?}", world.data());
}

#[test]
fn standby_takes_over_from_a_primary_without_drbd() {
    let mut world = World::mirrored(3);
    world.remove_drbd(&[SOURCE]);
    world.start(Kind::Backup, SOURCE);
    world.settle();
    world.assert_everything_is_on(TARGET, "failed over");
}

#[test]
fn standby_replaces_a_primary_that_has_gone_back_even_without_drbd() {
    let mut world = World::mirrored(3);
    world.edit_mirrors(|mirror| mirror.set_state(MirrorState::FailingOver));
    world.remove_drbd(&[SOURCE, TARGET]);
    world.edit_reports(TARGET, |report| {
        report.position.get_or_insert_default().transferred_kib += 4;
    });
    world.settle();

    world.convert(0);
    world.assert_everything_is_on(TARGET, "newer");
}

#[test]
fn only_remaining_copy_is_adopted_without_drbd() {
    for (lost, survivor) in [(SOURCE, TARGET), (TARGET, SOURCE)] {
        let mut world = World::mirrored(3);
        world.set_state(lost, NodeState::Down);
        world.remove_drbd(&[survivor]);
        world.settle();
        assert!(!world.can_read(Kind::Convert));

        world.edit_reports(survivor, |report| report.set_disk(MirrorDisk::Inconsistent));
        assert!(matches!(world.adopt_on(survivor), Err(VolumeError::Unusable { .. })));
        world.report_copies();
        world.adopt_on(survivor).unwrap();
        world.settle();

        world.convert(0);
        assert_eq!(
            (world.data().mirror, world.data().node),
            (None, Some(NodeId::from_bits(survivor)))
        );
    }
}

#[test]
fn primary_that_cannot_replicate_moves_its_files_to_a_new_device() {
    for (is_unreadable, target) in [(true, TARGET), (true, THIRD), (false, TARGET)] {
        let mut world = World::mirrored(3);
        let old = world.data().mirror.unwrap().id;
        world.edit_mirrors(|mirror| {
            mirror.set_state(MirrorState::Standalone);
            mirror.primary_unreadable = is_unreadable;
        });
        world.remove_drbd(if is_unreadable { &[] } else { &[SOURCE] });
        world.settle();

        let to = format!("node-{target}");
        let request = MoveVolumeRequest { name: "data".into(), to, force: false };
        world
            .0
            .commit(|store, context, changes| start_move(store, &request, context, changes))
            .unwrap();
        assert_eq!(world.operation().kind(), Kind::Move);
        world.settle();

        world.assert_everything_is_on(target, &world.operation().error);
        assert!(world.is_protected() && world.data().mirror.unwrap().id != old);
    }
}
