//! Tests of the decisions. `tests/tests/upgrade/over_ssh.rs` runs the whole command.

use std::collections::BTreeSet;

use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::v1::{
    Alert, AlertCondition, Node, NodeRole, NodeState, Operation, Service, ServiceCounts,
    ServiceSummary, Task, TaskState, UpdateState,
};

use super::health::ProblemKind::{self, Busy, Unavailable, Unhealthy};
use super::health::{Expectation, Snapshot};
use super::{VERSION, hosts, plan};

/// Creates a ready node, which is a manager if its name starts with `m`.
fn node(name: &str, version: &str, protocol: u32) -> Node {
    let mut node = Node { id: name.into(), leader: name == "m1", ..Default::default() };
    let spec = node.spec.get_or_insert_default();
    spec.name = name.into();
    spec.set_role(if name.starts_with('m') { NodeRole::Manager } else { NodeRole::Worker });
    let description = node.description.get_or_insert_default();
    (description.agent_version, description.protocol) = (version.into(), protocol);
    node.status.get_or_insert_default().set_state(NodeState::Ready);
    node
}

fn service(id: &str, running: u64) -> ServiceSummary {
    let mut summary = ServiceSummary::default();
    summary.service.get_or_insert_with(Service::default).id = id.into();
    summary.counts = Some(ServiceCounts { running, desired: 1, ..Default::default() });
    summary
}

fn cluster() -> Snapshot {
    let nodes = ["m1", "m2", "w1", "w2"].map(|name| node(name, "0.0.1", PROTOCOL_VERSION)).into();
    let services = vec![service("web", 1), service("db", 1)];
    let mut cluster = Snapshot { nodes, services, ..Default::default() };
    cluster.status.leader = "m1".into();
    cluster
}

fn kinds(expected: &Expectation, cluster: &Snapshot) -> Vec<ProblemKind> {
    expected.problems(cluster).iter().map(|problem| problem.kind).collect()
}

#[test]
fn workers_come_first_and_the_leader_last() {
    let mut nodes = cluster().nodes;
    nodes.push(node("w3", VERSION, PROTOCOL_VERSION));
    let pending = plan::pending(&nodes, &["w1".to_owned()].into());
    assert_eq!(pending.iter().map(|node| &node.id).collect::<Vec<_>>(), ["w2", "m2", "m1"]);
}

#[test]
fn downgrades_and_skipped_releases_are_refused() {
    let accepts = |count, version, behind: u32, target| {
        let nodes = vec![node("m1", version, PROTOCOL_VERSION - behind); count];
        plan::check_versions(&nodes, &BTreeSet::new(), target).is_ok()
    };
    for (old, new) in [("0.2.9", "0.2.10"), ("1.0.0-rc.9", "1.0.0-rc.10"), ("1.0.0-rc.1", "1.0.0")]
    {
        assert!(accepts(2, old, 0, new) && !accepts(2, new, 0, old), "{old} {new}");
    }
    assert!(accepts(2, "0.2.0", 1, "0.3.0") && !accepts(2, "0.1.0", 2, "0.3.0"));
    assert!(!accepts(1, "0.1.0", 2, "0.3.0"));
}

#[test]
fn only_problems_from_before_the_start_are_tolerated() {
    let (mut cluster, mut expected) = (cluster(), Expectation::default());
    cluster.services[0] = service("web", 0);
    assert_eq!(kinds(&expected, &cluster), [Unhealthy]);
    expected.tolerate(&cluster);
    assert_eq!(kinds(&expected, &cluster), []);
    cluster.services[1] = service("db", 0);
    for condition in [AlertCondition::DiskNearlyFull, AlertCondition::JobFailed] {
        cluster.status.alerts.push(Alert { condition: condition.into(), ..Default::default() });
    }
    assert_eq!(kinds(&expected, &cluster), [Unhealthy, Unhealthy]);
}

#[test]
fn only_a_skipped_worker_may_be_down() {
    for (index, skipped, is_accepted) in [(2, "w1", true), (2, "w2", false), (1, "m2", false)] {
        let mut cluster = cluster();
        cluster.nodes[index].status.get_or_insert_default().set_state(NodeState::Down);
        let mut expected = Expectation { skipped: [skipped.into()].into(), ..Default::default() };
        expected.tolerate(&cluster);
        assert_eq!(kinds(&expected, &cluster).is_empty(), is_accepted, "{skipped}");
    }
}

#[test]
fn waits_for_the_new_version_and_for_operations() {
    let operations = vec![Operation { delays_upgrade: true, ..Default::default() }];
    let cluster = Snapshot { operations, ..cluster() };
    let mut expected = Expectation { upgraded: ["w1".into()].into(), ..Default::default() };
    expected.tolerate(&cluster);
    assert_eq!(kinds(&expected, &cluster), [Unavailable, Busy]);
}

#[test]
fn leader_decides_which_operations_delay_the_upgrade() {
    let operation = |id: &str, delays_upgrade| Operation {
        id: id.into(),
        cancelable: true,
        delays_upgrade,
        ..Default::default()
    };
    let operations = vec![operation("backup-1", false), operation("move-2", true)];
    let mut cluster = Snapshot { operations, ..cluster() };
    let web = cluster.services[0].service.get_or_insert_default();
    web.update.get_or_insert_default().set_state(UpdateState::Updating);

    let problems = Expectation::default().problems(&cluster);
    assert_eq!(problems.len(), 1, "{problems:?}");
    assert!(problems[0].text.contains("ctl operation cancel move-2"), "{problems:?}");
}

#[test]
fn replaced_task_is_a_problem_unless_its_service_was_updated() {
    let task = |id: &str| {
        let mut task = Task { id: id.into(), service_id: "web".into(), ..Default::default() };
        task.set_desired_state(TaskState::Running);
        task.status.get_or_insert_default().set_state(TaskState::Running);
        vec![task]
    };
    let lost = |after: &Snapshot, id| {
        Expectation::default().lost_tasks((&cluster(), &task("old")), (after, &task(id))).len()
    };
    let mut after = cluster();
    assert_eq!((lost(&after, "old"), lost(&after, "new")), (0, 1));
    after.services[0].service.get_or_insert_default().last_spec_version += 1;
    assert_eq!(lost(&after, "new"), 0);
}

#[test]
fn node_address_selects_only_a_host() {
    for host in ["192.0.2.1", "[2001:db8::1]", "node-1.example"] {
        let target = hosts::ssh_target(&format!("{host}:2377")).unwrap();
        assert_eq!(target.to_string(), format!("ssh://{host}"));
    }
    for host in ["", "root@h", "h:22", "-oProxyCommand=x", "$(x)", "h x", "h/"] {
        assert_eq!(hosts::ssh_target(&format!("{host}:2377")), None, "{host}");
    }
}

#[test]
fn tolerated_service_must_not_lose_more_tasks() {
    let (mut cluster, mut expected) = (cluster(), Expectation::default());
    cluster.services[0].counts.get_or_insert_default().desired = 2;
    expected.tolerate(&cluster);
    assert_eq!(kinds(&expected, &cluster), []);
    cluster.services[0].counts.get_or_insert_default().running = 0;
    assert_eq!(kinds(&expected, &cluster), [Unhealthy]);
}

#[test]
fn failed_proxy_is_a_problem_before_it_has_an_alert() {
    let (mut cluster, mut expected) = (cluster(), Expectation::default());
    for index in [2, 3] {
        let status = cluster.nodes[index].status.get_or_insert_default();
        status.warnings.get_or_insert_default().ingress = "cannot start".into();
        assert_eq!(kinds(&expected, &cluster), [Unhealthy]);
        expected.tolerate(&cluster);
    }
}
