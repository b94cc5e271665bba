//! Tests that slots stay with the data in their anonymous volumes.

use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::v1::{ClusterState, Placement, StackCutover, StackVolume};

use super::*;
use crate::consequence;
use crate::node::{check_drain, node_impact};
use crate::rules::origin::Origin;
use crate::store::Volume;

/// Returns a stack whose service `name` has an anonymous volume at /d.
fn unnamed(name: &str, count: u64) -> StackSpec {
    project(&[(name, count, "")])
}

impl Leader {
    /// Returns three nodes with `t_db`, whose tasks have reported their volumes.
    fn with_anonymous(count: u64, is_written: bool) -> Self {
        Self::with_written(&unnamed("db", count), is_written)
    }

    fn with_written(spec: &StackSpec, is_written: bool) -> Self {
        let mut leader = Self::new(3);
        let state = ClusterState { protocol: PROTOCOL_VERSION, ..ClusterState::default() };
        let events = leader.cluster.put(store::Cluster { meta: Default::default(), state });
        leader.control.observe(&leader.cluster.store, &events);

        for number in 1..=3 {
            leader.edit_host(number, |node| node.description.protocol = PROTOCOL_VERSION);
        }

        leader.submit(spec).unwrap();
        leader.mount_anonymous(is_written);
        leader
    }

    /// Lets each new task report the anonymous volume that it has claimed, or a new volume.
    fn mount_anonymous(&mut self, is_written: bool) {
        let store = self.cluster.store.clone();
        for task in store.tasks().filter(|task| task.is_live() && !task.had_container()) {
            let Some(node) = task.node else { continue };
            let claimed = task.volume_claims.iter().find(|claim| claim.implicit);
            let name = claimed.map_or(format!("{}-{:016}", task.id, 0), |claim| claim.name.clone());
            let mut status = task.status.clone();
            (status.container_id, status.lineage) =
                (task.id.to_string(), task.meta.created_version);
            status.anonymous_volumes = vec![name.clone()];

            self.commit(vec![Change::Report { task: task.id, status }]);
            self.settle_volumes();
            self.report_copy(node.bits(), &name, |copy| {
                (copy.empty, copy.anonymous_target) = (!is_written, "/d".to_owned())
            });
        }
        self.settle();
    }

    fn anonymous_record(&self) -> Volume {
        let mut records = self.cluster.store.volumes().filter(|volume| volume.is_anonymous());
        (**records.next().unwrap()).clone()
    }

    fn claimed_by(&self, slot: &str) -> Vec<String> {
        self.newest_in(slot).volume_claims.iter().map(|claim| claim.name.clone()).collect()
    }

    /// Returns the kinds of consent that a deploy of `spec` needs.
    fn questions(&mut self, spec: &StackSpec) -> String {
        let (verdict, _) = self.cluster.propose(|store, context, changes| {
            deploy_stack(store, spec.clone(), true, context, changes).unwrap();
            consequence::review(store, changes, consequence::Request::new(Origin::Deploy)).unwrap()
        });
        verdict.accept().err().map(|required| required.kinds().to_string()).unwrap_or_default()
    }

    fn lose_host(&mut self, number: u128) {
        self.edit_host(number, |node| node.status.set_state(NodeState::Down));
        self.settle();
    }
}

#[test]
fn only_a_single_replica_waits_for_written_data() {
    for (count, is_written, waits) in [(1, true, true), (1, false, false), (2, true, false)] {
        let mut leader = Leader::with_anonymous(count, is_written);
        let [first] = leader.hosts_of(["t_db.1"]);
        let store = &leader.cluster.store;
        let impact = node_impact(store, host(store, first));
        assert_eq!(check_drain(store, host(store, first)).is_err(), waits);
        assert_eq!(impact.anonymous_volume_tasks.is_empty(), count == 1);

        leader.lose_host(first);
        let [next] = leader.hosts_of(["t_db.1"]);
        assert_eq!((next == 0, next == first), (waits, false), "{count} {is_written}");
    }
}

#[test]
fn replica_does_not_follow_its_mirror_away_from_written_data() {
    for (mirror_bytes, expected) in [(1 << 30, 0), (0, 3)] {
        let mut spec = unnamed("db", 2);
        let mounts = &mut task_of(&mut spec, "db").container.get_or_insert_default().mounts;
        mounts.push(Mount {
            source: "data".to_owned(),
            target: "/data".to_owned(),
            replicas: VolumeReplicas::Separate.into(),
            ..mounts[0].clone()
        });
        spec.volumes.push(StackVolume { name: "data".into(), mirror_bytes, ..Default::default() });
        let mut leader = Leader::with_written(&spec, true);
        let [first] = leader.hosts_of(["t_db.1"]);

        // The named volume continues on another node, as a mirror does after a power cut.
        let mut volume = (**leader.cluster.store.volume_by_name("data").unwrap()).clone();
        volume.relocate(&node(3), "moved".to_owned(), VolumeState::Ready);
        let events = leader.cluster.put(volume);
        leader.control.observe(&leader.cluster.store, &events);
        leader.report_copy(3, "data", |copy| copy.copy_id = "moved".to_owned());
        leader.lose_host(first);
        let reason = &leader.newest_in("t_db.1").status.error;
        assert_eq!(leader.hosts_of(["t_db.1"]), [expected], "{reason}");
    }
}

#[test]
fn data_counts_as_written_until_its_node_has_reported() {
    let mut leader = Leader::with_anonymous(1, false);
    leader.edit_host(1, |node| node.description.volumes_outdated = true);
    leader.lose_host(1);
    leader.assert_db_waits("is on node-1");
}

#[test]
fn waiting_task_names_each_way_out() {
    for way_out in ["return", "reset", "disposable"] {
        let mut leader = Leader::with_anonymous(1, true);
        let name = leader.anonymous_record().name;
        leader.lose_host(1);
        leader.assert_db_waits(&format!("ctl volume reset {name}"));
        leader.assert_db_waits("- {type: volume, target: /d, x-shoal-disposable: true}");

        match way_out {
            "return" => leader.edit_host(1, |node| node.status.set_state(NodeState::Ready)),
            "reset" => {
                let reset = |store: &Store, context: &mut Context<'_>, changes: &mut Changes| {
                    volume::reset(store, &name, context, changes)
                };
                leader.request(reset).unwrap();
            }
            _ => {
                let mut spec = unnamed("db", 1);
                mount_of(&mut spec, "db").disposable = true;
                assert_eq!(leader.questions(&spec), "");
                leader.submit(&spec).unwrap();
            }
        }
        leader.settle_volumes();
        let expected = if way_out == "return" { 1 } else { 2 };
        let live = leader.cluster.store.tasks().filter(|task| task.is_live());
        let hosts = Vec::from_iter(live.map(|task| task.node));
        assert_eq!(hosts, [Some(NodeId::from_bits(expected))], "{way_out}");
    }
}

#[test]
fn data_follows_a_rename_and_outlives_a_removal() {
    let mut leader = Leader::with_anonymous(1, true);
    let name = leader.anonymous_record().name;
    let mut renamed = unnamed("store", 1);
    task_of(&mut renamed, "store").container.get_or_insert_default().env.push("A=1".to_owned());
    assert_eq!(leader.questions(&renamed), "");
    leader.submit(&renamed).unwrap();
    assert_eq!(leader.claimed_by("t_store.1"), [name.as_str()]);
    leader.mount_anonymous(true);

    let remove = |store: &Store, context: &mut Context<'_>, changes: &mut Changes| {
        remove_stack(store.stack_by_name("t").unwrap(), context, changes);
        Ok::<_, ()>(())
    };
    leader.request(remove).unwrap();
    assert_eq!(leader.cluster.store.services().count(), 0);
    assert_eq!(leader.questions(&unnamed("db", 1)), "other-data");
    assert_eq!(leader.questions(&project(&[("store", 1, "/srv/db")])), "anonymous-volume");
    assert_eq!(leader.questions(&project(&[("store", 1, "data")])), "");
    assert_eq!(leader.questions(&renamed), "");

    leader.submit(&renamed).unwrap();
    assert_eq!(leader.claimed_by("t_store.1"), [name]);
}

#[test]
fn migrated_service_does_not_get_the_data_of_a_removed_service() {
    let mut leader = Leader::with_anonymous(1, true);
    let remove = |store: &Store, context: &mut Context<'_>, changes: &mut Changes| {
        remove_stack(store.stack_by_name("t").unwrap(), context, changes);
        Ok::<_, ()>(())
    };
    leader.request(remove).unwrap();

    let migrate = |store: &Store, context: &mut Context<'_>, changes: &mut Changes| {
        deploy_stack(store, unnamed("db", 1), true, context, changes).unwrap();
        let node_id = NodeId::from_bits(1).to_string();
        changes.stack_mut().unwrap().cutover = Some(StackCutover { node_id });
        Ok::<_, ()>(())
    };
    leader.request(migrate).unwrap();
    assert_eq!(leader.hosts_of(["t_db.1"]), [1]);
    assert_eq!(leader.claimed_by("t_db.1"), Vec::<String>::new());
}

#[test]
fn only_written_data_causes_a_question() {
    let mut unmounted = unnamed("db", 1);
    task_of(&mut unmounted, "db").container.get_or_insert_default().mounts.clear();
    let mut moved = unnamed("db", 1);
    let constraints = vec![format!("node.id=={}", NodeId::from_bits(3))];
    task_of(&mut moved, "db").placement = Some(Placement { constraints, ..Placement::default() });

    for is_written in [true, false] {
        let mut leader = Leader::with_anonymous(1, is_written);
        let expected = if is_written { "anonymous-volume" } else { "" };
        for spec in [&unmounted, &project(&[("db", 1, "/srv/db")]), &moved] {
            assert_eq!(leader.questions(spec), expected);
        }

        leader.submit(&moved).unwrap();
        assert_eq!(leader.hosts_of(["t_db.1"]), [3]);
    }
}

#[test]
fn empty_named_volume_is_replaced_without_a_question() {
    for (is_empty, expected) in [(true, ""), (false, "other-data")] {
        let mut leader = Leader::new(1);
        leader.submit(&project(&[("db", 1, "data")])).unwrap();
        leader.report_copy(1, "data", |copy| copy.empty = is_empty);
        leader.settle();
        assert_eq!(leader.questions(&project(&[("db", 1, "other")])), expected);
    }
}

#[test]
fn named_volume_takes_over_the_data_and_stays_after_a_rollback() {
    let mut leader = Leader::with_anonymous(1, true);
    let name = leader.anonymous_record().name;
    let named = project(&[("db", 1, "data")]);
    assert_eq!(
        leader.questions(&project(&[("db", 1, "data"), ("web", 1, "data")])),
        "anonymous-volume"
    );
    assert_eq!(leader.questions(&named), "");

    leader.submit(&named).unwrap();
    let claim = leader.newest_in("t_db.1").volume_claims[0].clone();
    assert_eq!((claim.name.as_str(), claim.takes_over), ("data", name.clone()));
    assert_eq!(leader.hosts_of(["t_db.1"]), [1]);
    leader.report_copy(1, &name, |copy| copy.empty = true);

    assert_eq!(leader.questions(&unnamed("db", 1)), "");
    leader.submit(&unnamed("db", 1)).unwrap();
    assert_eq!(leader.claimed_by("t_db.1"), ["data"]);
}

#[test]
fn deleted_volume_is_missed_only_if_it_had_data() {
    for is_written in [true, false] {
        let mut leader = Leader::with_anonymous(1, is_written);
        let name = leader.anonymous_record().name;
        leader.scale_db(0, VolumeReplicas::Unspecified).unwrap();
        leader.report_copy(1, &name, |copy| (copy.removed, copy.empty) = (true, false));
        leader.scale_db(1, VolumeReplicas::Unspecified).unwrap();

        if is_written {
            leader.assert_db_waits("was deleted on node-1");
        } else {
            leader.assert_converged("after the deletion");
            assert_eq!(leader.cluster.store.volumes().count(), 0);
        }
    }
}

#[test]
fn move_takes_the_anonymous_volume_along_without_force() {
    let mut spec = unnamed("db", 1);
    let mounts = &mut task_of(&mut spec, "db").container.get_or_insert_default().mounts;
    mounts.push(Mount { source: "data".into(), target: "/data".into(), ..mounts[0].clone() });
    spec.volumes.push(StackVolume { name: "data".into(), ..Default::default() });
    let mut leader = Leader::with_written(&spec, true);

    let request = shoal_proto::v1::MoveVolumeRequest { name: "data".into(), ..Default::default() };
    let started = leader.cluster.commit(|store, context, changes| {
        crate::volume_operation::start_move(store, &request, context, changes)
    });
    assert_eq!(leader.anonymous_record().operation.unwrap().id, started.unwrap());
}
