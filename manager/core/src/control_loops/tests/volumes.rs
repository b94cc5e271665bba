//! Tests that services stay with their volumes and host paths.

mod anonymous;
mod mirror_users;
mod storage;
mod writers;

use shoal_proto::NodeId;
use shoal_proto::v1::{
    ImageOrigin, Mount, MountType, NodeAvailability, TaskSpec, UpdateOrder, VolumeCopy,
    VolumeReplicas, VolumeState,
};

use super::*;
use crate::clock_random::Context;
use crate::deploy::{DeployError, WriterOptions, check_writers, scale_service};
use crate::store::{Changes, Node, Store};
use crate::volume;

/// Builds stack `t` from `(service, replicas, "SOURCE[:ro]")`.
fn project(services: &[(&str, u64, &str)]) -> StackSpec {
    let mut spec = stack_spec("t", &Vec::from_iter(services.iter().map(|(name, ..)| *name)));
    for (name, count, source) in services {
        declared(&mut spec, name).mode = replicas(*count);
        let kind = if source.starts_with('/') { MountType::Bind } else { MountType::Volume };
        task_of(&mut spec, name).container.get_or_insert_default().mounts.push(Mount {
            r#type: kind.into(),
            source: source.trim_end_matches(":ro").to_owned(),
            target: "/d".to_owned(),
            read_only: source.ends_with(":ro"),
            ..Mount::default()
        });
    }
    spec
}

fn task_of<'a>(spec: &'a mut StackSpec, name: &str) -> &'a mut TaskSpec {
    declared(spec, name).task.get_or_insert_default()
}

fn mount_of<'a>(spec: &'a mut StackSpec, name: &str) -> &'a mut Mount {
    &mut task_of(spec, name).container.get_or_insert_default().mounts[0]
}

fn host(store: &Store, number: u128) -> &Node {
    store.node(NodeId::from_bits(number)).unwrap()
}

impl Leader {
    /// Settles, with nodes that create and report the copies that they are asked for.
    fn settle_volumes(&mut self) {
        self.settle();
        let store = self.cluster.store.clone();
        for record in store
            .volumes()
            .filter(|volume| volume.is_unwritten() || volume.state == VolumeState::Adopting)
        {
            if let Some(node) = record.node.filter(|node| store.node(*node).is_some()) {
                self.report_copy(node.bits(), &record.name, |copy| {
                    copy.copy_id.clone_from(&record.copy_id)
                });
            }
        }
        self.settle();
    }

    fn request<T, E>(
        &mut self,
        run: impl FnOnce(&Store, &mut Context<'_>, &mut Changes) -> Result<T, E>,
    ) -> Result<T, E> {
        let (result, changes) = self.cluster.propose(run);
        if result.is_ok() {
            self.commit(changes);
            self.settle_volumes();
        }
        result
    }

    fn submit(&mut self, spec: &StackSpec) -> Result<Vec<String>, DeployError> {
        self.request(|store, context, changes| {
            deploy_stack(store, spec.clone(), true, context, changes)?;
            check_writers(store, WriterOptions::default(), context, changes)
        })
    }

    fn scale_db(
        &mut self,
        count: u64,
        replicas: VolumeReplicas,
    ) -> Result<Vec<String>, DeployError> {
        self.request(|store, context, changes| {
            scale_service(store, store.service_by_name("t_db").unwrap(), count, context, changes)?;
            check_writers(
                store,
                WriterOptions { replicas, ..WriterOptions::default() },
                context,
                changes,
            )
        })
    }

    /// Adds or changes a node.
    fn edit_host(&mut self, number: u128, edit: impl FnOnce(&mut Node)) {
        let old = self.cluster.store.node(NodeId::from_bits(number));
        let mut new = old.map_or_else(|| node(number), |old| (**old).clone());
        edit(&mut new);
        let events = self.cluster.put(new);
        self.control.observe(&self.cluster.store, &events);
    }

    fn report_copy(&mut self, number: u128, name: &str, edit: impl FnOnce(&mut VolumeCopy)) {
        self.edit_host(number, |node| {
            edit(node.description.volumes.entry(name.to_owned()).or_default())
        });
    }

    fn newest_in(&self, slot: &str) -> &Task {
        lookup::task(&self.cluster.store, slot).unwrap()
    }

    /// Returns the nodes of the given slots, or 0 for those that are pending.
    fn hosts_of<const N: usize>(&self, slots: [&str; N]) -> [u128; N] {
        slots.map(|slot| self.newest_in(slot).node.map_or(0, NodeId::bits))
    }

    #[track_caller]
    fn assert_db_waits(&mut self, reason: &str) {
        self.settle();
        let task = self.newest_in("t_db.1");
        assert!(task.node.is_none() && task.status.error.contains(reason), "{:?}", task.status);
    }
}

#[test]
fn only_an_operator_gives_a_removed_nodes_data_to_another_node() {
    for source in ["data", "/srv/db"] {
        let mut leader = Leader::new(2);
        leader.submit(&project(&[("db", 1, source)])).unwrap();
        let (store, old) = (&leader.cluster.store, host(&leader.cluster.store, 1).clone());
        let consequences = crate::node::check_removal(store, &old).unwrap_err().to_string();
        assert!(consequences.contains(&format!("{source} of t_db becomes unreachable")));
        assert!(crate::node::check_drain(store, &old).is_err());
        assert_eq!(crate::node::check_removal(store, host(store, 2)), Ok(()));
        leader
            .request(|store, context, changes| {
                crate::node::remove(store, &old, true, context, changes)
            })
            .unwrap();
        leader.edit_host(3, |new| (new.spec, new.description) = (old.spec, old.description));
        leader.assert_db_waits("is on node-1, which has left the cluster");
        let reclaimed = leader.request(|store, context, changes| {
            crate::node::reclaim(store, host(store, 3), "", context, changes)
        });
        assert_eq!(reclaimed.unwrap().volumes, [source]);
        assert_eq!(leader.hosts_of(["t_db.1"]), [3]);
    }
}

#[test]
fn several_existing_copies_need_a_choice() {
    let mut leader = Leader::new(3);
    [2, 3].into_iter().for_each(|number| leader.report_copy(number, "data", |_| {}));
    leader.submit(&project(&[("db", 1, "data")])).unwrap();
    leader.assert_db_waits("exists on several nodes: node-2, node-3");
    for number in [3, 2] {
        leader
            .request(|store, context, changes| {
                volume::adopt(store, "data", host(store, number), context, changes)
            })
            .unwrap();
        assert_eq!(leader.hosts_of(["t_db.1"]), [number]);
    }
    leader.edit_host(2, |node| node.description.volumes.clear());
    leader.fail("t_db.1");
    leader.assert_db_waits("volume data is missing on node-2");
}

#[test]
fn record_keeps_the_last_images_of_its_removed_services() {
    let mut leader = Leader::new(1);
    let mut deploy = |name: &str, image: &str, origin: ImageOrigin| {
        let mut spec = project(&[(name, 1, "data")]);
        set_image(&mut spec, name, image);
        task_of(&mut spec, name).set_image_origin(origin);
        leader.submit(&spec).unwrap();
        let users = leader.cluster.store.volume_by_name("data").unwrap().users.iter();
        Vec::from_iter(users.map(|user| (user.image.replace("sha256:", ""), user.private_image)))
    };
    let image = |name: &str, digit: &str| format!("{name}@sha256:{}", digit.repeat(64));
    let kept =
        |name: &str, digit: &str, is_private| (format!("{name}@{}", digit.repeat(64)), is_private);

    assert_eq!(
        deploy("db", &image("db:1", "a"), ImageOrigin::Registry),
        [kept("db:1", "a", false)]
    );
    assert_eq!(deploy("db", &image("db:1", "b"), ImageOrigin::Private), [kept("db:1", "b", true)]);
    assert_eq!(
        deploy("tool", &image("tool:1", "c"), ImageOrigin::Local),
        [kept("db:1", "b", true), (String::new(), false)]
    );
    assert_eq!(
        deploy("renamed", &image("db:1", "d"), ImageOrigin::Registry),
        [kept("db:1", "d", false), (String::new(), false), kept("db:1", "d", false)]
    );
}

#[test]
fn unconfirmed_volume_pins_nothing() {
    let mut leader = Leader::new(2);
    leader.deploy(&project(&[("db", 1, "data")]));
    leader.pass();
    assert_eq!(leader.hosts_of(["t_db.1"]), [1]);
    leader.edit_host(1, |node| node.status.set_state(NodeState::Down));
    leader.settle_volumes();
    assert_eq!(leader.hosts_of(["t_db.1"]), [2]);
}

#[test]
fn replicas_on_one_node_keep_sharing_when_nodes_join() {
    let mut leader = Leader::new(1);
    let warnings = leader.submit(&project(&[("db", 2, "data")])).unwrap();
    assert!(warnings[0].starts_with("2 replicas of t_db share volume data"), "{warnings:?}");
    leader.edit_host(2, |_| {});
    leader.scale_db(3, VolumeReplicas::Unspecified).unwrap();
    assert_eq!(leader.hosts_of(["t_db.1", "t_db.2", "t_db.3"]), [1; 3]);
    let changed = leader.scale_db(4, VolumeReplicas::Separate);
    assert!(matches!(changed, Err(DeployError::ReplicasDecided { .. })));
}

#[test]
fn separate_replicas_keep_their_volumes() {
    let mut leader = Leader::new(2);
    let mut spec = project(&[("db", 1, "data")]);
    declared(&mut spec, "db").update.get_or_insert_default().set_order(UpdateOrder::StartFirst);
    assert_eq!(leader.submit(&spec).unwrap(), [""; 0]);
    let refused = leader.scale_db(3, VolumeReplicas::Unspecified).unwrap_err().to_string();
    assert!(refused.contains("x-shoal-replicas: shared") && refused.contains("replicas: separate"));
    leader.scale_db(3, VolumeReplicas::Separate).unwrap();
    let claims = |leader: &Leader| {
        ["t_db.1", "t_db.2", "t_db.3"].map(|slot| leader.newest_in(slot).volume_claims[0].clone())
    };
    let before = claims(&leader);
    assert_eq!(before.clone().map(|claim| claim.name), ["data", "data.slot2", "data.slot3"]);
    for count in [0, 3] {
        leader.scale_db(count, VolumeReplicas::Unspecified).unwrap();
    }
    assert_eq!(claims(&leader), before);
}

#[test]
fn services_that_share_a_path_are_placed_together() {
    let mut leader = Leader::new(4);
    let services = [
        ("a", 1, "/srv/app/img:ro"),
        ("b", 1, "/srv/app"),
        ("c", 1, "/srv/app/log"),
        ("d", 2, "/etc/localtime"),
    ];
    leader.submit(&project(&services)).unwrap();
    assert_eq!(leader.hosts_of(["t_a.1", "t_b.1", "t_c.1", "t_d.1", "t_d.2"]), [1, 1, 1, 2, 3]);
}

#[test]
fn constraints_and_separate_slots_use_a_path_on_several_nodes() {
    let mut leader = Leader::new(2);
    let mut spec = project(&[("a", 1, "/data"), ("b", 1, "/data"), ("db", 3, "/srv/db")]);
    for (name, number) in [("a", 1), ("b", 2)] {
        let constraint = format!("node.id=={}", NodeId::from_bits(number));
        task_of(&mut spec, name).placement.get_or_insert_default().constraints.push(constraint);
    }
    mount_of(&mut spec, "db").set_replicas(VolumeReplicas::Separate);
    leader.submit(&spec).unwrap();
    assert_eq!(leader.hosts_of(["t_a.1", "t_b.1", "t_db.1", "t_db.2", "t_db.3"]), [1, 2, 1, 2, 0]);
}

#[test]
fn deploy_from_another_checkout_is_refused() {
    let mut leader = Leader::new(2);
    let [first, second] = [(2, "/one/uploads"), (1, "/other/uploads")].map(|(number, path)| {
        let mut spec = project(&[("db", 1, path)]);
        mount_of(&mut spec, "db").node_id = NodeId::from_bits(number).to_string();
        spec
    });
    leader.submit(&first).unwrap();
    assert_eq!(leader.hosts_of(["t_db.1"]), [2]);
    assert!(matches!(leader.submit(&second), Err(DeployError::DataOnOtherNode { .. })));
    leader
        .request(|store, context, changes| {
            volume::adopt(store, "/one/uploads", host(store, 1), context, changes)
        })
        .unwrap();
    leader.scale_db(2, VolumeReplicas::Unspecified).unwrap();
    assert_eq!(leader.hosts_of(["t_db.1", "t_db.2"]), [1, 1]);
}

#[test]
fn renamed_service_stays_with_its_project_path() {
    let checkout = |name: &str, number: u128, path: &str| {
        let mut spec = project(&[(name, 1, path)]);
        mount_of(&mut spec, name).node_id = NodeId::from_bits(number).to_string();
        spec
    };
    let mut leader = Leader::new(2);
    leader.submit(&checkout("db", 2, "/one/data")).unwrap();
    let elsewhere = checkout("sql", 1, "/one/data");
    assert!(matches!(leader.submit(&elsewhere), Err(DeployError::DataOnOtherNode { .. })));
    let warnings = leader.submit(&checkout("db", 2, "/two/data")).unwrap();
    assert!(warnings[0].contains("/two/data instead of /one/data"), "{warnings:?}");
    assert!(matches!(leader.submit(&elsewhere), Err(DeployError::DataOnOtherNode { .. })));
}

#[test]
fn global_service_has_a_volume_on_each_node() {
    let mut leader = Leader::new(3);
    let mut spec = project(&[("logs", 1, "data"), ("db", 1, "data"), ("agent", 1, "/srv/x")]);
    for name in ["logs", "agent"] {
        declared(&mut spec, name).mode =
            Some(ServiceMode { mode: Some(Mode::Global(GlobalMode {})) });
    }
    leader.submit(&spec).unwrap();
    let store = &leader.cluster.store;
    assert_eq!((store.volumes().count(), store.tasks().count()), (3, 7));
    assert!(store.tasks().all(|task| task.state() == TaskState::Running));
}

#[test]
fn deleted_volume_is_dropped_only_once_unused() {
    let mut leader = Leader::new(1);
    leader.submit(&project(&[("db", 1, "data")])).unwrap();
    leader.report_copy(1, "data", |copy| copy.removed = true);
    leader.fail("t_db.1");
    leader.assert_db_waits("volume data was deleted on node-1");
    leader.submit(&project(&[("db", 1, "/etc/localtime")])).unwrap();
    assert_eq!(leader.cluster.store.volumes().count(), 0);
}

#[test]
fn anonymous_volumes_survive_scale_to_zero_and_are_reported_when_left_behind() {
    let mut leader = Leader::new(2);
    leader.submit(&project(&[("db", 1, "")])).unwrap();
    let Task { id: task, mut status, .. } = leader.newest_in("t_db.1").clone();
    (status.container_id, status.lineage) = (task.to_string(), 1);
    status.anonymous_volumes.push("unnamed".to_owned());
    leader.commit(vec![Change::Report { task, status }]);
    leader.scale_db(0, VolumeReplicas::Unspecified).unwrap();
    assert!(leader.newest_in("t_db.1").dormant);

    leader.edit_host(1, |node| node.spec.set_availability(NodeAvailability::Drain));
    leader.scale_db(1, VolumeReplicas::Unspecified).unwrap();
    let next = leader.newest_in("t_db.1").clone();
    assert_eq!(next.predecessors[0].task, task);
    let placed = store::Event::Put { old: None, new: next.into() };
    leader.cluster.store.record_history(&store::Origin::default(), &[placed]);
    let event = leader.cluster.store.history(0).pop().unwrap();
    assert_eq!((&*event.action, &*event.name), ("left_behind", "unnamed"));
}

#[test]
fn data_newer_than_a_backup_is_remembered_when_its_node_is_removed() {
    for source in ["data", "/srv/db"] {
        let mut leader = Leader::new(2);
        let copy_id = format!("{}.1.0", shoal_proto::VolumeId::from_bits(7));
        leader.report_copy(2, source, |copy| copy.copy_id = copy_id);
        leader
            .request(|store, context, changes| {
                crate::node::remove(store, host(store, 2), true, context, changes)
            })
            .unwrap();
        leader.submit(&project(&[("db", 1, source)])).unwrap();
        leader.assert_db_waits("is on node-2, which has left the cluster");
    }
}

#[test]
fn restored_record_does_not_tell_a_node_to_create_a_used_volume() {
    for is_global in [false, true] {
        let (mut leader, mut spec) = (Leader::new(1), project(&[("db", 1, "data")]));
        if is_global {
            declared(&mut spec, "db").mode =
                Some(ServiceMode { mode: Some(Mode::Global(GlobalMode {})) });
        }
        // The backup has the assigned task, but not the node's confirmation of the volume.
        leader.deploy(&spec);
        while leader.pass().0 {}
        let record = leader.cluster.store.volumes().next().unwrap().clone();
        assert_eq!(record.state, VolumeState::New);
        let ((), changes) = leader
            .cluster
            .propose(|store, context, changes| volume::mark_restored(store, context, changes));
        leader.commit(changes);
        assert!(!leader.newest_in("t_db.1").is_live());
        leader.assert_db_waits("has not connected since the cluster was restored");

        leader.report_copy(1, "data", |copy| copy.copy_id.clone_from(&record.copy_id));
        leader.edit_host(1, |node| node.description.volumes_outdated = false);
        leader.pass();
        assert_eq!(leader.hosts_of(["t_db.1"]), [1]);
        let confirmed = leader.cluster.store.volume(record.id).unwrap();
        assert_eq!((confirmed.state, &confirmed.copy_id), (VolumeState::Ready, &record.copy_id));
    }
}
