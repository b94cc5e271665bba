//! Tests for task placement and scheduling errors.

mod full_disk;
mod image_platforms;
mod placement;
mod preemption;
mod properties;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::TaskId;
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{
    HostCheck, HostFeature, NodeAvailability, NodeRole, NodeState, Placement, Platform,
    PortProtocol, PortSpec, Remedy, Resources, TaskState,
};

use super::{Pass, Scheduler};
use crate::clock_random::Context;
use crate::rules::placement::{Constraint, ConstraintError};
use crate::store::{Changes, Node, Predecessor, Service, Store, Task};
use crate::testing::{Cluster, GIB, Lcg, host_port, node, pending, placed, service, task};
use crate::volume::unavailable::WaitReason;

/// Runs a newly created scheduler once.
pub(super) fn run(
    store: &Store,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Option<SystemTime> {
    Scheduler::new(store).run(store, context, changes)
}

fn schedule(cluster: &mut Cluster) -> Option<SystemTime> {
    cluster.commit(run)
}

fn reserve(task: &mut Task, nano_cpus: i64, memory_bytes: i64) {
    let reserved = Resources { nano_cpus, memory_bytes, pids: 0 };
    Arc::make_mut(&mut task.spec).reservations = Some(reserved);
}

fn constrain(task: &mut Task, constraints: &[&str]) {
    let constraints = constraints.iter().map(|text| (*text).to_owned()).collect();
    Arc::make_mut(&mut task.spec).placement =
        Some(Placement { constraints, ..Placement::default() });
}

fn label(node: &mut Node, name: &str, value: &str) {
    node.spec.labels.insert(name.to_owned(), value.to_owned());
}

/// Returns the node number of each task in ID order, or 0 if it is unscheduled.
fn task_nodes(cluster: &Cluster, service: &Service) -> Vec<u128> {
    let tasks = cluster.store.service_tasks(service.id);
    tasks.map(|task| task.node.map_or(0, |node| node.bits())).collect()
}

type Obstacle = fn(&mut Node, &mut Task);

#[test]
fn each_filter_reports_its_reason() {
    let cases: [(&str, Obstacle); 11] = [
        ("1 is down", |node, _| node.status.set_state(NodeState::Down)),
        ("1 is down", |node, _| node.status.set_state(NodeState::Unknown)),
        ("1 is paused", |node, _| node.spec.set_availability(NodeAvailability::Pause)),
        ("1 is drained", |node, _| node.spec.set_availability(NodeAvailability::Drain)),
        ("1 is unschedulable (disk full)", |node, _| {
            node.status.unschedulable_reason = Some(
                shoal_proto::v1::NodeCondition::DiskFull.with_message("1KiB of 1GiB are free"),
            );
        }),
        ("1 lacks user namespaces", |node, task| {
            let finding = HostCheck::Security.note("", "").lacking(HostFeature::UserNamespaces);
            node.status.warnings.get_or_insert_default().findings.push(finding);
            let container = Arc::make_mut(&mut task.spec).container.get_or_insert_default();
            container.userns_mode = "remapped".to_owned();
        }),
        ("1 lacks cpu", |_, task| reserve(task, 4_000_000_001, 0)),
        ("1 lacks memory", |_, task| reserve(task, 4_000_000_000, 4 * GIB + 1)),
        ("1 does not meet node.role==manager", |_, task| constrain(task, &["node.role==manager"])),
        ("1 does not meet node.labels.a!=b", |node, task| {
            label(node, "a", "b");
            constrain(task, &["node.role==worker", "node.labels.a!=b"]);
        }),
        // An unparsable constraint in the store matches no node.
        ("1 does not meet nonsense", |_, task| constrain(task, &["nonsense"])),
    ];
    for (reason, set) in cases {
        let mut cluster = Cluster::default();
        let mut host = node(1);
        let mut waiting = pending(task(1, &service(1, "web", 1), 1));
        set(&mut host, &mut waiting);
        cluster.put(host);
        cluster.put(waiting);
        schedule(&mut cluster);
        let task = cluster.task(1);
        assert_eq!(task.status.error, format!("no suitable node ({reason})"));
        assert_eq!((task.node, task.state()), (None, TaskState::Pending), "{reason}");
    }
}

#[test]
fn the_reason_counts_every_node_once() {
    let mut cluster = Cluster::default();
    let mut waiting = pending(task(1, &service(1, "web", 1), 1));
    reserve(&mut waiting, 0, 5 * GIB);
    constrain(&mut waiting, &["node.labels.zone==eu"]);
    cluster.put(waiting);
    schedule(&mut cluster);
    assert_eq!(cluster.task(1).status.error, "no suitable node (the cluster has none)");

    for number in 1..=6 {
        let mut host = node(number);
        match number {
            1 => host.status.set_state(NodeState::Down),
            2 => host.spec.set_availability(NodeAvailability::Drain),
            3 | 4 => label(&mut host, "zone", "us"),
            _ => label(&mut host, "zone", "eu"),
        }
        cluster.put(host);
    }
    schedule(&mut cluster);
    assert_eq!(
        cluster.task(1).status.error,
        "no suitable node (1 is down, 1 is drained, 2 lack memory, \
         2 do not meet node.labels.zone==eu)"
    );
}

#[test]
fn error_is_written_once_and_cleared_on_placement() {
    let mut cluster = Cluster::default();
    let mut host = node(1);
    host.status.set_state(NodeState::Down);
    cluster.put(host);
    cluster.put(pending(task(1, &service(1, "web", 1), 1)));
    schedule(&mut cluster);
    let (_, again) = cluster.propose(run);
    assert!(again.is_empty(), "an unchanged error is not rewritten");

    cluster.put(node(1));
    schedule(&mut cluster);
    let task = cluster.task(1);
    assert_eq!((task.node, task.state()), (Some(node(1).id), TaskState::Assigned));
    assert_eq!(task.status.error, "");
}

#[test]
fn constraints_match_node_attributes() {
    let mut host = node(1);
    host.spec.set_role(NodeRole::Manager);
    label(&mut host, "zone", "eu");
    host.spec.name = "alpha".to_owned();
    host.description.hostname = "other".to_owned();
    host.description.platform = Some(Platform {
        architecture: "amd64".to_owned(),
        os: "linux".to_owned(),
        ..Platform::default()
    });
    for (subject, value, other) in [
        ("node.id", host.id.to_string().as_str(), "alpha"),
        ("node.hostname", "alpha", "other"),
        ("node.role", "manager", "worker"),
        ("node.platform.os", "linux", "amd64"),
        ("node.platform.arch", "amd64", "linux"),
        ("node.labels.zone", "eu", "us"),
    ] {
        let met = |text: String| text.parse::<Constraint>().unwrap().matches(&host);
        assert!(met(format!("{subject}=={value}")), "{subject}");
        assert!(met(format!(" {subject} == {value} ")), "{subject} with spaces");
        assert!(!met(format!("{subject}!={value}")), "{subject}");
        assert!(!met(format!("{subject}=={other}")), "{subject}");
        assert!(met(format!("{subject}!={other}")), "{subject}");
    }
    let met = |text: &str| text.parse::<Constraint>().unwrap().matches(&host);
    assert!(!met("node.labels.rack==1") && met("node.labels.rack!=1"), "missing label");
}

#[test]
fn rejects_invalid_constraints() {
    for text in ["", "node.role", "node.role=manager"] {
        let refused = text.parse::<Constraint>();
        assert_eq!(refused, Err(ConstraintError::Operator { text: text.to_owned() }));
    }
    for subject in ["role", "node.colour", "node.labels.", "engine.labels."] {
        let refused = format!("{subject}==x").parse::<Constraint>();
        assert!(matches!(refused, Err(ConstraintError::Subject { .. })), "{subject}");
    }
}

#[test]
fn tasks_of_a_service_spread_over_the_nodes() {
    let mut cluster = Cluster::default();
    let web = service(1, "web", 6);
    for number in 1..=3 {
        cluster.put(node(number));
    }
    for number in 1..=6 {
        cluster.put(pending(task(number, &web, 1)));
    }
    schedule(&mut cluster);
    assert_eq!(task_nodes(&cluster, &web), [1, 2, 3, 1, 2, 3]);
}

#[test]
fn ties_go_to_least_loaded_node() {
    let mut cluster = Cluster::default();
    let (web, other) = (service(1, "web", 4), service(2, "other", 9));
    for number in 1..=3 {
        cluster.put(node(number));
    }
    // The terminated tasks on node 3 do not count.
    for (number, host, state) in [
        (11, 1, TaskState::Running),
        (12, 1, TaskState::Starting),
        (13, 2, TaskState::Running),
        (14, 3, TaskState::Failed),
        (15, 3, TaskState::Complete),
        (16, 3, TaskState::Shutdown),
    ] {
        cluster.put(placed(task(number, &other, 1), host, state));
    }
    for number in 1..=4 {
        cluster.put(pending(task(number, &web, 1)));
    }
    schedule(&mut cluster);
    assert_eq!(task_nodes(&cluster, &web), [3, 2, 1, 3]);
}

fn host_port_of(published: u32, protocol: PortProtocol) -> PortSpec {
    PortSpec { protocol: protocol.into(), ..host_port(published) }
}

#[test]
fn host_port_is_exclusive_per_node() {
    let mut cluster = Cluster::default();
    let web = service(1, "web", 4);
    cluster.put(node(1));
    cluster.put(node(2));
    for (number, protocol) in [
        (1, PortProtocol::Tcp),
        (2, PortProtocol::Tcp),
        (3, PortProtocol::Tcp),
        (4, PortProtocol::Udp),
    ] {
        let ports = vec![host_port_of(8080, protocol)];
        cluster.put(Task { ports, ..pending(task(number, &web, 1)) });
    }
    schedule(&mut cluster);
    assert_eq!(task_nodes(&cluster, &web), [1, 2, 0, 1]);
    let reason = "no suitable node (2 have port 8080/tcp in use by service web)";
    assert_eq!(cluster.task(3).status.error, reason);
    cluster.report(TaskId::from_bits(2), TaskState::Failed);
    schedule(&mut cluster);
    assert_eq!(task_nodes(&cluster, &web), [1, 2, 2, 1]);
}

#[test]
fn dynamic_host_ports_do_not_conflict() {
    let mut cluster = Cluster::default();
    let web = service(1, "web", 2);
    cluster.put(node(1));
    for number in 1..=2 {
        let ports = vec![host_port(0)];
        cluster.put(Task { ports, ..pending(task(number, &web, 1)) });
    }
    schedule(&mut cluster);
    assert_eq!(task_nodes(&cluster, &web), [1, 1]);
}

#[test]
fn fixed_host_port_avoids_node_assigned_port() {
    let mut cluster = Cluster::default();
    let (web, api) = (service(1, "web", 1), service(2, "api", 1));
    cluster.put(node(1));
    cluster.put(node(2));
    let mut picked = placed(task(1, &web, 1), 1, TaskState::Running);
    picked.ports = vec![host_port(0)];
    picked.status.ports = vec![host_port(32_768)];
    cluster.put(picked);
    for number in 2..=3 {
        let ports = vec![host_port(32_768)];
        cluster.put(Task { ports, ..pending(task(number, &api, number as u64)) });
    }
    schedule(&mut cluster);
    assert_eq!(task_nodes(&cluster, &api), [2, 0]);
    cluster.report(TaskId::from_bits(1), TaskState::Complete);
    schedule(&mut cluster);
    assert_eq!(task_nodes(&cluster, &api), [2, 1]);
}

#[test]
fn task_is_not_scheduled_before_its_delay() {
    let mut cluster = Cluster::default();
    let web = service(1, "web", 2);
    let at = |seconds| cluster.now + Duration::from_secs(seconds);
    let (first, second) = (at(5), at(9));
    cluster.put(node(1));
    for (number, not_before) in [(1, second), (2, first)] {
        let not_before = Some(timestamp(not_before));
        cluster.put(Task { not_before, ..pending(task(number, &web, 1)) });
    }
    assert_eq!(schedule(&mut cluster), Some(first));
    assert_eq!(task_nodes(&cluster, &web), [0, 0]);
    cluster.now = first;
    assert_eq!(schedule(&mut cluster), Some(second));
    assert_eq!(task_nodes(&cluster, &web), [0, 1]);
    cluster.now = second;
    assert_eq!(schedule(&mut cluster), None);
    assert_eq!(task_nodes(&cluster, &web), [1, 1]);
}

/// Returns the node's unreserved CPU and memory.
fn free(store: &Store, node: &Node) -> (i64, i64) {
    let total = node.description.resources.unwrap();
    let here = store.tasks().filter(|task| task.node == Some(node.id));
    here.filter(|task| !task.state().is_terminal()).fold(
        (total.nano_cpus, total.memory_bytes),
        |(cpus, memory), task| {
            let reserved = task.spec.reservations.unwrap();
            (cpus - reserved.nano_cpus, memory - reserved.memory_bytes)
        },
    )
}

#[test]
fn never_overcommits_or_leaves_fitting_task_pending() {
    for seed in 0..30 {
        let mut random = Lcg(seed);
        let mut cluster = Cluster::default();
        let mut few = |bound: u64| random.below(bound) as i64;
        for number in 1..=4 {
            let mut host = node(number);
            host.description.resources =
                Some(Resources { nano_cpus: few(8), memory_bytes: few(12), pids: 0 });
            cluster.put(host);
        }
        for round in 0..25 {
            for number in 0..3 {
                let mut new = pending(task(round * 3 + number + 1, &service(1, "web", 1), 1));
                reserve(&mut new, few(4), few(5));
                cluster.put(new);
            }
            let tasks = cluster.store.tasks();
            let running = tasks.filter(|task| task.node.is_some() && !task.state().is_terminal());
            let ended: Vec<TaskId> = running.map(|task| task.id).filter(|_| few(3) == 0).collect();
            for task in ended {
                cluster.report(task, TaskState::Complete);
            }
            schedule(&mut cluster);
            for host in cluster.store.nodes() {
                let (cpus, memory) = free(&cluster.store, host);
                assert!(cpus >= 0 && memory >= 0, "seed {seed}: {cpus}, {memory} left");
                for waiting in cluster.store.pending_tasks() {
                    let wanted = waiting.spec.reservations.unwrap();
                    let fits = wanted.nano_cpus <= cpus && wanted.memory_bytes <= memory;
                    assert!(!fits, "seed {seed}: {} fits on {}", waiting.id, host.id);
                }
            }
        }
    }
}

#[test]
fn flapping_node_is_last_resort() {
    let mut cluster = Cluster::default();
    let web = service(1, "web", 2);
    let mut flapping = node(1);
    flapping.status.recent_down_count = 3;
    flapping.status.changed_at = Some(timestamp(cluster.now));
    cluster.put(flapping);
    cluster.put(node(2));
    cluster.put(web.clone());
    for number in 1..=2 {
        cluster.put(pending(task(number, &web, number as u64)));
    }
    schedule(&mut cluster);
    assert_eq!(task_nodes(&cluster, &web), [2, 2]);
    let mut alone = node(2);
    alone.spec.set_availability(NodeAvailability::Pause);
    cluster.put(alone);
    cluster.put(pending(task(3, &web, 3)));
    schedule(&mut cluster);
    assert_eq!(task_nodes(&cluster, &web), [2, 2, 1]);
}

/// Creates a pending task whose predecessor is `earlier`.
fn after(number: u128, service: &Service, earlier: &Task) -> Task {
    let predecessor = Predecessor { task: earlier.id, same_spec: true, start_first: false };
    Task { predecessors: vec![predecessor], ..pending(task(number, service, earlier.slot.0)) }
}

#[test]
fn replacement_prefers_node_with_its_storage() {
    let web = service(1, "web", 1);
    let node_after = |change: &dyn Fn(&mut Cluster, &mut Task, &mut Task)| {
        let mut cluster = Cluster::default();
        (1..=3).for_each(|number| drop(cluster.put(node(number))));
        let mut failed = placed(task(1, &web, 1), 2, TaskState::Failed);
        // Node 2 is the busiest, so it would not be chosen otherwise.
        for other in 10..14 {
            cluster.put(placed(task(other, &service(2, "db", 4), 1), 2, TaskState::Running));
        }
        let mut next = after(2, &web, &failed);
        change(&mut cluster, &mut failed, &mut next);
        cluster.put(failed);
        cluster.put(next);
        schedule(&mut cluster);
        cluster.task(2).node.map(|node| node.bits())
    };
    assert_eq!(node_after(&|_, _, _| {}), Some(2));
    assert_ne!(node_after(&|_, _, next| next.predecessors.clear()), Some(2));
    let down = |cluster: &mut Cluster, _: &mut Task, _: &mut Task| {
        let mut away = node(2);
        away.status.set_state(NodeState::Down);
        cluster.put(away);
    };
    assert_ne!(node_after(&down), Some(2), "the node is down");
    assert_ne!(
        node_after(&|_, _, next| reserve(next, 5_000_000_000, 0)),
        Some(2),
        "the node lacks capacity"
    );
    assert_ne!(
        node_after(&|_, failed, _| failed.moving = true),
        Some(2),
        "the task is being moved"
    );
    for has_volumes in [false, true] {
        let with_full_disk = |availability| {
            node_after(&|cluster, failed, _| {
                let mut full = node(2);
                full.status.unschedulable_reason =
                    Some(shoal_proto::v1::NodeCondition::DiskFull.with_message(""));
                full.spec.set_availability(availability);
                cluster.put(full);
                failed.status.anonymous_volumes.extend(has_volumes.then(|| "anonymous".to_owned()));
            })
        };
        assert_eq!(with_full_disk(NodeAvailability::Active).is_none(), has_volumes);
        assert!(with_full_disk(NodeAvailability::Pause).is_some());
        let with_a_further_rule = node_after(&|_, failed, next| {
            failed.status.anonymous_volumes.extend(has_volumes.then(|| "anonymous".to_owned()));
            std::sync::Arc::make_mut(&mut next.spec)
                .placement
                .get_or_insert_default()
                .max_replicas_per_node = 9;
        });
        assert_eq!(with_a_further_rule == Some(2), has_volumes);
    }
}

#[test]
fn moved_task_warns_only_if_it_leaves_volumes_behind() {
    use shoal_proto::v1::{Mount, MountType};

    let warning = |previous_node, volume: Option<&str>, has_anonymous_volumes: bool| {
        let (web, mut cluster) = (service(1, "web", 1), Cluster::default());
        cluster.put(node(1));
        let mut down = node(2);
        down.spec.name = "n2".to_owned();
        down.description.volumes = [("data".to_owned(), Default::default())].into();
        down.status.set_state(NodeState::Down);
        cluster.put(down);
        let mut previous = placed(task(1, &web, 1), previous_node, TaskState::Failed);
        previous.status.container_id = previous.id.to_string();
        previous
            .status
            .anonymous_volumes
            .extend(has_anonymous_volumes.then(|| "anonymous".to_owned()));
        let mount = volume.map(|name| Mount {
            r#type: MountType::Volume.into(),
            source: name.to_owned(),
            disposable: true,
            ..Mount::default()
        });
        Arc::make_mut(&mut previous.spec).container.get_or_insert_default().mounts.extend(mount);
        let next = Task { spec: Arc::clone(&previous.spec), ..after(2, &web, &previous) };
        cluster.put(previous);
        cluster.put(next);
        schedule(&mut cluster);
        assert!(cluster.task(2).node.is_some());
        cluster.task(2).volume_warning.clone()
    };
    assert_eq!(warning(1, Some("data"), true), "");
    assert_eq!(warning(2, None, false), "");
    assert_eq!(
        warning(2, Some("data"), false),
        "started with an empty volume data; the previous data is on n2"
    );
    assert_eq!(
        warning(2, None, true),
        "started with empty anonymous volumes; the previous data is on n2"
    );
}

#[test]
fn held_task_keeps_its_cause_and_remedy_until_it_is_assigned() {
    let mut cluster = Cluster::default();
    let web = service(1, "web", 1);
    cluster.put(node(1));
    cluster.put(web.clone());
    cluster.put(pending(task(1, &web, 1)));
    let relocate = Remedy::move_volume("data");
    let reason = WaitReason::new("no node; data is on a".to_owned(), relocate.clone());

    let waiting = cluster.task(1).clone();
    cluster.commit(|_, context, changes| Pass::hold(&waiting, reason, context, changes));
    let status = cluster.task(1).status.clone();
    assert_eq!(status.error, "no node; data is on a; ctl volume move data --to NODE");
    assert_eq!((&*status.cause, status.remedy), ("no node; data is on a", Some(relocate)));

    schedule(&mut cluster);
    let status = cluster.task(1).status.clone();
    assert_eq!((status.state(), &*status.cause, &status.remedy), (TaskState::Assigned, "", &None));
}
