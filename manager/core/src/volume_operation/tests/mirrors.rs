//! Operations and operator actions on mirrored volumes.

use shoal_proto::v1::{MirrorDisk, MirrorState, MirrorVerificationResult, VolumeState};

use super::mirror_world::THIRD;
use super::*;
use crate::node::{check_demotion, check_drain, check_removal, node_impact};
use crate::volume::{self, VolumeError};

fn device(world: &World) -> String {
    world.data().mirror.unwrap().id
}

fn adopt(world: &mut World, number: u128) -> Result<Volume, VolumeError> {
    let node = world.host(number).clone();
    world.0.commit(|store, context, changes| volume::adopt(store, "data", &node, context, changes))
}

fn move_to_third(world: &mut World, force: bool) -> Result<String, OperationError> {
    let request = MoveVolumeRequest { name: "data".into(), to: "node-3".into(), force };
    world.0.commit(|store, context, changes| start_move(store, &request, context, changes))
}

#[test]
fn conversion_keeps_the_node_and_the_backup_history() {
    let mut world = World::mirrored(3);
    assert!(world.is_protected(), "{:#?}", world.data());
    assert!(crate::rules::encryption::switch(&world.0.store, false).is_err());
    let old = world.data();
    world.convert(0);
    world.assert_everything_is_on(SOURCE, "plain");
    assert_eq!((world.data().mirror, world.data().history()), (None, old.history()));
    assert!(crate::rules::encryption::switch(&world.0.store, false).is_ok());
}

#[test]
fn move_to_the_standby_never_loses_protection() {
    let mut world = World::mirrored(3);
    let old = device(&world);
    world.start_move().unwrap();
    assert!(!world.run_until(|world| mirrored::state(&world.data()) < MirrorState::Protected));
    world.assert_everything_is_on(TARGET, "switched");
    assert_eq!((device(&world), world.operation().phase()), (old, VolumePhase::Succeeded));
}

#[test]
fn move_to_a_third_node_needs_consent() {
    let mut world = World::mirrored(3);
    assert!(matches!(
        move_to_third(&mut world, false),
        Err(OperationError::ProtectionLapses { .. })
    ));
    move_to_third(&mut world, true).unwrap();
    world.settle();
    world.assert_everything_is_on(THIRD, &world.operation().error);
    assert!(world.is_protected());
}

#[test]
fn disconnected_standby_is_not_chosen_while_the_services_write() {
    let mut world = World::mirrored(3);
    let mut data = world.data();
    let mirror = data.mirror.as_mut().unwrap();
    mirror.set_state(MirrorState::Standalone);
    mirror.trusted_node_id.clear();
    mirror.verification.get_or_insert_default().set_result(MirrorVerificationResult::Different);
    world.0.put(data);

    assert!(matches!(adopt(&mut world, TARGET), Err(VolumeError::StandbyBehind { .. })));
}

#[test]
fn mirror_that_cannot_have_a_standby_moves_to_a_new_device() {
    let mut world = World::mirrored(1);
    let old = device(&world);
    world.start_move().unwrap();
    world.settle();
    world.assert_everything_is_on(TARGET, "copied");
    assert_ne!(device(&world), old);
}

#[test]
fn loss_of_a_node_at_any_step_of_a_switch_leaves_the_volumes_on_the_other() {
    for (lost, survivor) in [(SOURCE, TARGET), (TARGET, SOURCE)] {
        for rounds in 0..7 {
            let mut world = World::mirrored(3);
            world.start_move().unwrap();
            let mut left = 0..rounds;
            world.run_until(|_| left.next().is_none());
            world.set_state(lost, NodeState::Down);
            world.settle();
            world.assert_everything_is_on(survivor, &format!("node {lost} after {rounds} rounds"));
            assert_eq!(world.data().running_operation(), None);
        }
    }
}

#[test]
fn restore_holds_the_users_until_the_new_device_is_protected() {
    for ending in ["protected", "standby lost", "canceled"] {
        let mut world = World::mirrored(3);
        let old = device(&world);
        world.start(VolumeOperationKind::Restore, SOURCE);
        assert!(world.run_until(|world| mirrored::state(&world.data()) == MirrorState::Syncing));
        assert!(device(&world) != old && world.data().held_by().is_some());
        let id = world.operation().id;
        match ending {
            "standby lost" => world.set_state(TARGET, NodeState::Down),
            "canceled" => world
                .0
                .commit(|store, context, changes| {
                    cancel(store, &id, "canceled by ann", context, changes)
                })
                .unwrap(),
            _ => {}
        }
        assert!(world.run_until(|world| world.operation().phase() == VolumePhase::Succeeded));
        assert_eq!(world.is_protected(), ending == "protected");
        world.settle();
        world.assert_everything_is_on(SOURCE, ending);
    }
}

#[test]
fn restore_needs_neither_copy() {
    let mut world = World::mirrored(3);
    world.set_state(SOURCE, NodeState::Down);
    world.set_state(TARGET, NodeState::Down);
    world.start(VolumeOperationKind::Restore, THIRD);
    world.settle();
    assert_eq!(world.operation().phase(), VolumePhase::Succeeded);
    assert!(world.data().mirror.is_some() && world.data().stale_copies.len() == 2);
}

#[test]
fn failover_ends_an_operation_without_recording_a_failed_backup() {
    for kind in [VolumeOperationKind::OfflineBackup, VolumeOperationKind::Restore] {
        let mut world = World::mirrored(3);
        world.start(kind, SOURCE);
        world.set_state(SOURCE, NodeState::Down);
        world.settle();
        world.assert_everything_is_on(TARGET, "failed over");
        assert_eq!(
            (world.operation().phase(), &*world.data().backup.error),
            (VolumePhase::Failed, "")
        );
    }
}

#[test]
fn outdated_standby_is_adopted_with_its_group_only_after_the_primary_is_lost() {
    let mut world = World::mirrored(3);
    let old = world.data();
    assert!(matches!(adopt(&mut world, TARGET), Err(VolumeError::PrimaryRuns { .. })));
    assert_eq!(adopt(&mut world, SOURCE).unwrap().mirror, old.mirror);
    world.set_state(TARGET, NodeState::Down);
    world.settle();
    world.set_state(SOURCE, NodeState::Down);
    assert!(matches!(adopt(&mut world, TARGET), Err(VolumeError::Unusable { .. })));
    world.set_state(TARGET, NodeState::Ready);
    world.edit_node(TARGET, |node| {
        node.status
            .mirrors
            .values_mut()
            .for_each(|report| report.set_disk(MirrorDisk::Inconsistent));
    });
    assert!(matches!(adopt(&mut world, TARGET), Err(VolumeError::Unusable { .. })));
    world.settle();

    let message = crate::mirror::status(&world.0.store, &world.data()).unwrap().message;
    assert!(message.contains("ctl volume adopt data --node node-2"), "{message}");
    let loss = volume::check_adoption(&world.0.store, "data", world.host(TARGET)).unwrap_err();
    assert!(loss.to_string().contains("data, wal, archive on node-2 lacks the writes"), "{loss}");
    adopt(&mut world, TARGET).unwrap();
    world.settle();
    world.assert_everything_is_on(TARGET, "adopted");
    assert!(
        world.is_protected() && world.data().lists_as_stale(world.host(SOURCE).id, &old.copy_id)
    );
}

#[test]
fn node_changes_need_consent_only_if_they_stop_services_or_end_protection() {
    let mut world = World::mirrored(3);
    let store = &world.0.store;
    assert_eq!(check_drain(store, world.host(SOURCE)), Ok(()));
    assert!(check_removal(store, world.host(TARGET)).is_err());
    assert!(check_demotion(store, world.host(THIRD)).is_err());
    let shown = node_impact(store, world.host(TARGET)).standby_volumes.remove(0);
    assert_eq!(shown.mirror.unwrap().standby.unwrap().secret, "");

    world.set_state(TARGET, NodeState::Down);
    world.settle();
    assert_eq!(check_removal(&world.0.store, world.host(TARGET)), Ok(()));
    world.set_state(TARGET, NodeState::Ready);
    assert!(world.run_until(|world| mirrored::state(&world.data()) == MirrorState::Syncing));
    for (number, reason) in [(SOURCE, "is being compared"), (TARGET, "is catching up")] {
        let error = check_drain(&world.0.store, world.host(number)).unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
    }
    world.edit_node(SOURCE, |node| node.spec.set_availability(NodeAvailability::Drain));
    world.settle();
    world.assert_everything_is_on(TARGET, "drained");
}

#[test]
fn deleted_volume_keeps_its_mirror_until_the_standby_has_deleted_its_copy() {
    let mut world = World::mirrored(3);
    world.edit_node(SOURCE, |node| {
        node.description.volumes.values_mut().for_each(|copy| copy.removed = true)
    });
    world.run(1);
    assert!(world.data().state == VolumeState::Removed && world.data().standby().is_some());
    world.edit_node(TARGET, |node| node.status.mirrors.clear());
    world.run(1);
    assert_eq!(world.data().mirror, None);
}

#[test]
fn copies_leave_the_nodes_that_a_new_constraint_rules_out() {
    let mut world = World::mirrored(3);
    let mut db = (**world.0.store.service_by_name("db").unwrap()).clone();
    let constraint = format!("node.id=={}", NodeId::from_bits(TARGET));
    task_spec_of(&mut db).placement.get_or_insert_default().constraints.push(constraint);
    db.spec_version += 1;
    world.0.put(db);
    world.settle();
    assert_eq!(
        (world.data().node, world.data().standby()),
        (Some(NodeId::from_bits(TARGET)), None)
    );
}

#[test]
fn drain_does_not_switch_to_a_standby_that_lacks_an_image() {
    use shoal_proto::v1::Finding;
    let mut world = World::mirrored(3);
    let standby_service = world.data().services().next().unwrap().to_owned();
    let finding = Finding { standby_service, ..Finding::default() };
    world.edit_node(TARGET, |node| {
        node.status.warnings.get_or_insert_default().findings.push(finding);
    });
    world.edit_node(SOURCE, |node| node.spec.set_availability(NodeAvailability::Drain));
    world.settle();
    assert_eq!(world.data().node, Some(NodeId::from_bits(SOURCE)));
    world.edit_node(TARGET, |node| node.status.warnings = None);
    world.settle();
    assert_eq!(world.data().node, Some(NodeId::from_bits(TARGET)));
}

#[test]
fn failed_third_manager_degrades_the_volume() {
    let mut world = World::mirrored(3);
    world.set_state(THIRD, NodeState::Down);
    let status = crate::mirror::status(&world.0.store, &world.data()).unwrap();
    assert_eq!(status.protection(), shoal_proto::v1::VolumeProtection::Degraded);
}

#[test]
fn drained_or_paused_standby_runs_the_services_until_they_can_switch_back() {
    for availability in [NodeAvailability::Drain, NodeAvailability::Pause] {
        let mut world = World::mirrored(3);
        world.edit_node(TARGET, |node| node.spec.set_availability(availability));
        world.set_state(SOURCE, NodeState::Down);
        world.settle();
        let there = world.0.store.node_tasks(NodeId::from_bits(TARGET));
        assert_eq!(Vec::from_iter(there.map(|task| task.state())), [TaskState::Running; 2]);
        world.set_state(SOURCE, NodeState::Ready);
        world.settle();
        world.assert_everything_is_on(SOURCE, "returned");
    }
}

#[test]
fn standby_that_cannot_run_the_services_degrades_the_volume_until_it_is_replaced() {
    use shoal_proto::v1::VolumeProtection::{Degraded, Protected};
    let mut world = World::mirrored(3);
    let status = |world: &World| crate::mirror::status(&world.0.store, &world.data()).unwrap();
    let mut task = (**world.0.store.tasks().find(|task| task.is_live()).unwrap()).clone();
    Arc::make_mut(&mut task.spec).reservations =
        Some(Resources { memory_bytes: GIB, ..Resources::default() });
    world.0.put(task);
    world.edit_node(TARGET, |node| node.description.resources.as_mut().unwrap().memory_bytes = 1);
    world.settle();
    assert_eq!(status(&world).protection(), Degraded);
    assert!(check_drain(&world.0.store, world.host(SOURCE)).is_err());
    world.0.now += Duration::from_secs(30 * 60);
    world.settle();
    assert_eq!(
        (status(&world).protection(), world.data().standby()),
        (Protected, Some(NodeId::from_bits(THIRD)))
    );
}

#[test]
fn copy_that_an_adoption_rejects_is_not_overwritten() {
    let mut world = World::mirrored(3);
    world.edit_node(THIRD, |node| node.status.mirror_capability = None);
    let copies = world.host(SOURCE).description.volumes.clone();
    world
        .0
        .commit(|store, context, changes| volume::mark_mirrors_restored(store, context, changes));
    adopt(&mut world, SOURCE).unwrap();
    world.settle();
    assert_eq!(world.data().standby(), None, "the former standby has not reported yet");
    world.edit_node(TARGET, |node| node.description.volumes = copies);
    world.0.now += Duration::from_secs(60);
    world.settle();
    let message = crate::mirror::status(&world.0.store, &world.data()).unwrap().message;
    assert!(message.contains("ctl volume rm data@node-2"), "{message}");
    world.edit_node(TARGET, |node| node.description.volumes.clear());
    world.settle();
    assert!(world.is_protected());
}

#[test]
fn node_cannot_make_its_plain_volume_a_mirror() {
    let mut world = World::mirrored(3);
    let mirror = world.data().mirror;
    world.convert(0);
    world.edit_node(SOURCE, |node| {
        node.description.volumes.get_mut("data").unwrap().mirror = mirror
    });
    world.run(1);
    assert_eq!(world.data().mirror, None);
}

#[test]
fn unmirrored_volume_of_an_image_prevents_a_failover() {
    let mut world = World::mirrored(3);
    let user = Arc::clone(world.0.store.volume_tasks(world.data().id).next().unwrap());
    let mut status = user.status.clone();
    (status.lineage, status.anonymous_volumes) = (1, vec!["database".to_owned()]);
    world.0.apply(vec![crate::store::Change::Report { task: user.id, status }]);
    let shown = crate::mirror::status(&world.0.store, &world.data()).unwrap().to_string();
    assert!(shown.starts_with("unprotected: service db has written"), "{shown}");
    world.set_state(SOURCE, NodeState::Down);
    world.settle();
    assert_eq!(world.data().node, user.node);
}
