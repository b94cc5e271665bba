//! Tests what happens to the tasks of a mirrored volume when its primary is lost.

use shoal_proto::v1::assignment_change::Change as Assigned;
use shoal_proto::v1::{
    MirrorConnection, MirrorDisk, MirrorReport, MirrorStandby, MirrorState, RestartCondition,
    VolumeMirror,
};
use shoal_proto::volume::mirror::FAILOVER_DELAY;

use super::*;
use crate::dispatch::assignment::Assignments;
use crate::dispatch::catalog::Catalog;
use crate::testing::Agent;

/// Deploys a fenced database on node 1 that is never restarted and shares the network of `vpn`.
fn deployed() -> Leader {
    let mut spec = project(&[("db", 1, "data"), ("vpn", 1, "unused")]);
    task_of(&mut spec, "vpn").container.get_or_insert_default().mounts.clear();
    declared(&mut spec, "vpn").ports = vec![port(5432)];
    let db = task_of(&mut spec, "db");
    db.fenced = true;
    db.restart.get_or_insert_default().set_condition(RestartCondition::None);
    db.networks.clear();
    let container = db.container.get_or_insert_default();
    container.network_mode = "service:t_vpn".to_owned();
    container.env = vec!["PASSWORD=secret".to_owned()];
    let mut leader = Leader::new(1);
    leader.submit(&spec).unwrap();
    leader.edit_host(2, |_| {});
    protect(&mut leader, 3);
    leader
}

/// Returns both nodes of the mirror to the state `PROTECTED`.
fn protect(leader: &mut Leader, standby: u128) {
    leader.edit_host(standby, |node| node.status.set_state(NodeState::Ready));
    let mut volume = (**leader.cluster.store.volume_by_name("data").unwrap()).clone();
    volume.mirror_bytes = 1 << 30;
    volume.mirror = Some(VolumeMirror {
        id: "device".to_owned(),
        state: MirrorState::Protected.into(),
        epoch: volume.mirror.as_ref().map_or(1, |old| old.epoch + 1),
        size_bytes: volume.mirror_bytes,
        standby: Some(MirrorStandby {
            node_id: NodeId::from_bits(standby).to_string(),
            attachment_id: "attached".to_owned(),
            port: 700,
            ..MirrorStandby::default()
        }),
        checks_copies: true,
        verification: Some(shoal_proto::v1::MirrorVerification {
            compared_at: Some(leader.cluster.with(|_, context| context.stamp())),
            ..Default::default()
        }),
        ..VolumeMirror::default()
    });
    let primary = volume.node.unwrap().bits();
    let events = leader.cluster.put(volume);
    leader.control.observe(&leader.cluster.store, &events);
    for number in [primary, standby] {
        report(leader, number, MirrorConnection::Connected);
    }
    run(leader);
}

fn report(leader: &mut Leader, number: u128, connection: MirrorConnection) {
    let volume = leader.cluster.store.volume_by_name("data").unwrap().clone();
    let primary = volume.node == Some(NodeId::from_bits(number));
    let report = MirrorReport {
        epoch: volume.mirror.as_ref().unwrap().epoch,
        attachment_id: "attached".to_owned(),
        primary,
        mounted: primary,
        connection: connection.into(),
        disk: MirrorDisk::UpToDate.into(),
        peer_disk: MirrorDisk::UpToDate.into(),
        size_bytes: volume.mirror_bytes,
        ..MirrorReport::default()
    };
    leader.edit_host(number, |node| {
        node.status.mirrors.insert("device".to_owned(), report);
        let copy = VolumeCopy {
            copy_id: volume.copy_id.clone(),
            mirror: Some(Default::default()),
            ..VolumeCopy::default()
        };
        node.description.volumes = primary.then(|| ("data".to_owned(), copy)).into_iter().collect();
    });
}

/// Runs the control loops and the agents of the nodes that are up. No time passes.
fn run(leader: &mut Leader) {
    for _ in 0..10 {
        leader.pass();
        let store = leader.cluster.store.clone();
        for task in store.tasks().filter(|task| task.node.is_some() && !store.is_lost(task)) {
            let wanted = task.desired.min(TaskState::Shutdown);
            if task.state() < wanted {
                let events = leader.cluster.report(task.id, wanted);
                leader.control.observe(&leader.cluster.store, &events);
            }
        }
    }
}

fn assignments(leader: &Leader, number: u128) -> shoal_proto::v1::Assignments {
    let store = &leader.cluster.store;
    Assignments::for_node(store, &Catalog::from_store(store), NodeId::from_bits(number)).snapshot()
}

fn running_on(leader: &Leader, number: u128) -> Vec<shoal_proto::TaskId> {
    let tasks = leader.cluster.store.node_tasks(NodeId::from_bits(number));
    tasks.filter(|task| task.is_live() && task.is_healthy()).map(|task| task.id).collect()
}

#[test]
fn tasks_keep_serving_while_only_the_agent_is_down() {
    let mut leader = deployed();
    let before = running_on(&leader, 1);
    assert_eq!(before.len(), 2);
    for state in [NodeState::Down, NodeState::Down, NodeState::Ready] {
        leader.edit_host(1, |node| node.status.set_state(state));
        leader.cluster.now += Duration::from_secs(60);
        run(&mut leader);
        assert_eq!(running_on(&leader, 1), before, "{state:?}");
        let mut other = Agent::default();
        other.apply(assignments(&leader, 2));
        assert_eq!(other.serving_count(), 1, "{state:?}");
    }
}

#[test]
fn tasks_follow_each_promotion_without_delay() {
    let mut leader = deployed();
    for (round, (from, to)) in [(1, 3), (3, 1)].repeat(5).into_iter().enumerate() {
        let now = leader.cluster.now;
        leader.edit_host(from, |node| *node = crate::node::marked_down(node, now));
        for connection in [MirrorConnection::Connecting, MirrorConnection::Standalone] {
            report(&mut leader, to, connection);
            run(&mut leader);
        }
        if round % 3 == 2 {
            // The partition ends before the promotion.
            leader.edit_host(from, |node| node.status.set_state(NodeState::Ready));
            run(&mut leader);
        }
        assert_eq!(running_on(&leader, to), [], "round {round}");
        leader.cluster.now += FAILOVER_DELAY;
        run(&mut leader);
        report(&mut leader, to, MirrorConnection::Standalone);
        run(&mut leader);
        let newest = ["t_vpn.1", "t_db.1"].map(|slot| leader.newest_in(slot));
        let reasons = newest.map(|task| (&task.waiting_for, &task.status.error));
        assert_eq!(running_on(&leader, to).len(), 2, "round {round}: {reasons:?}");
        protect(&mut leader, from);
    }
}

#[test]
fn clients_that_fail_during_a_failover_return_with_the_database() {
    let mut spec = project(&[("db", 1, "data"), ("web", 1, "unused"), ("swarm", 1, "unused")]);
    for (name, node) in [("db", "!="), ("web", "=="), ("swarm", "==")] {
        let task = task_of(&mut spec, name);
        task.container.get_or_insert_default().mounts.retain(|mount| mount.source == "data");
        task.placement.get_or_insert_default().constraints =
            vec![format!("node.id{node}{}", NodeId::from_bits(2))];
        task.restart.get_or_insert_default().max_attempts = 1;
    }
    declared(&mut spec, "web").depends_on =
        vec![Dependency { service: "t_db".to_owned(), required: true, ..Dependency::default() }];
    let mut leader = Leader::new(2);
    leader.submit(&spec).unwrap();
    let mut stack = (**leader.cluster.store.stacks().next().unwrap()).clone();
    std::sync::Arc::make_mut(&mut stack.spec).volumes.push(shoal_proto::v1::StackVolume {
        name: "data".to_owned(),
        mirror_bytes: 1 << 30,
        ..Default::default()
    });
    let events = leader.cluster.put(stack);
    leader.control.observe(&leader.cluster.store, &events);
    protect(&mut leader, 3);
    leader.edit_host(1, |node| node.status.set_state(NodeState::Down));
    for connection in [MirrorConnection::Connecting, MirrorConnection::Standalone] {
        report(&mut leader, 3, connection);
        run(&mut leader);
    }
    leader.fail("t_web.1");
    for _ in 0..5 {
        leader.fail("t_swarm.1");
        run(&mut leader);
        leader.cluster.now += Duration::from_secs(2);
        run(&mut leader);
        assert_eq!(running_on(&leader, 2), [leader.newest_in("t_swarm.1").id]);
    }
    report(&mut leader, 3, MirrorConnection::Standalone);
    run(&mut leader);
    assert_eq!([2, 3].map(|node| running_on(&leader, node).len()), [2, 1]);
}

#[test]
fn only_the_standby_gets_templates_and_they_have_no_environment() {
    let leader = deployed();
    let templates = |number| {
        assignments(&leader, number).changes.into_iter().find_map(|assigned| {
            match assigned.change? {
                Assigned::StandbyTasks(all) => Some(all.tasks),
                _ => None,
            }
        })
    };
    assert_eq!([1, 2].map(templates), [None, None]);
    let (sent, db) = (templates(3).unwrap(), leader.newest_in("t_db.1").spec.container());
    let sent = sent[0].spec().container();
    assert_eq!((&sent.image, sent.env.len()), (&db.image, 0));
}

#[test]
fn a_service_cannot_publish_the_port_of_a_mirror() {
    let mut leader = deployed();
    leader.edit_host(1, |node| node.overlay_address = Some([169, 254, 192, 1].into()));
    let mut spec = stack_spec("other", &["web"]);
    declared(&mut spec, "web").ports = vec![port(700)];
    let error = leader.submit(&spec).unwrap_err().to_string();
    assert!(error.contains("mirrored volume"), "{error}");
}
