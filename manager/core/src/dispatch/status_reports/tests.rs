use shoal_proto::v1::{Health, TaskState};

use super::*;
use crate::testing::{Cluster, node, placed, service, task};

const SECOND: Duration = Duration::from_secs(1);
/// Manager uptime at the start of each test.
const BEGIN: Instant = Duration::from_secs(100);

/// Creates nodes 1 and 2, running tasks 1 and 2 respectively.
fn cluster() -> Cluster {
    let mut cluster = Cluster::default();
    let web = service(1, "web", 2);
    cluster.put(web.clone());
    for number in [1, 2] {
        cluster.put(node(number));
        let slot = u64::try_from(number).unwrap();
        cluster.put(placed(task(number, &web, slot), number, TaskState::Running));
    }
    cluster
}

fn status(state: TaskState, health: Health) -> TaskStatus {
    TaskStatus { state: state.into(), health: health.into(), ..TaskStatus::default() }
}

/// Queues a status report from `node` for `task`.
fn report(reports: &mut Reports, cluster: &Cluster, node: u128, task: u128, reported: TaskStatus) {
    let task_id = TaskId::from_bits(task).to_string();
    let update = TaskStatusUpdate { task_id, status: Some(reported) };
    reports.queue_tasks(&cluster.store, NodeId::from_bits(node), vec![update], cluster.now);
}

/// Commits the next batch and returns its number of changes.
fn write(reports: &mut Reports, cluster: &mut Cluster, now: Instant) -> usize {
    let changes = reports.take(&cluster.store, now).changes;
    let count = changes.len();
    if count > 0 {
        cluster.apply(changes);
    }
    count
}

#[test]
fn writes_latest_report_and_terminal_state_is_final() {
    let (mut cluster, mut reports) = (cluster(), Reports::default());
    for reported in [
        status(TaskState::Running, Health::Healthy),
        status(TaskState::Failed, Health::None),
        status(TaskState::Running, Health::Healthy),
    ] {
        report(&mut reports, &cluster, 1, 1, reported);
    }
    assert_eq!(write(&mut reports, &mut cluster, BEGIN), 1);
    assert_eq!(cluster.task(1).state(), TaskState::Failed);
}

#[test]
fn unchanged_and_foreign_reports_are_free() {
    let (mut cluster, mut reports) = (cluster(), Reports::default());
    for _ in 0..10_000 {
        let known = cluster.task(1).status.clone();
        report(&mut reports, &cluster, 1, 1, known);
        report(&mut reports, &cluster, 1, 2, status(TaskState::Failed, Health::None));
        reports.queue_inventory(NodeId::from_bits(1), Inventory::default());
        assert_eq!(write(&mut reports, &mut cluster, BEGIN), 0);
    }
    assert_eq!(reports.next_due(), None);
    report(&mut reports, &cluster, 1, 1, status(TaskState::Failed, Health::None));
    assert_eq!(write(&mut reports, &mut cluster, BEGIN), 1);
}

#[test]
fn noisy_node_is_throttled_without_delaying_others() {
    let (mut cluster, mut reports) = (cluster(), Reports::default());
    let (mut written, mut now) = (0, BEGIN);
    for number in 0..10_000 {
        now += SECOND / 1000;
        let health = if number % 2 == 0 { Health::Healthy } else { Health::Unhealthy };
        report(&mut reports, &cluster, 1, 1, status(TaskState::Running, health));
        let volumes = [(format!("volume-{number}"), Default::default())].into();
        let inventory = Inventory { volumes, ..Inventory::default() };
        reports.queue_inventory(NodeId::from_bits(1), inventory);
        written += write(&mut reports, &mut cluster, now);
    }
    // Each of the two queues allows the burst plus 20 writes per second.
    assert!((400..=602).contains(&written), "{written}");
    report(&mut reports, &cluster, 2, 2, status(TaskState::Failed, Health::None));
    assert_eq!(write(&mut reports, &mut cluster, now), 1);
    assert_eq!(cluster.task(2).state(), TaskState::Failed);
    // The final reports are not lost.
    let next = reports.next_due().unwrap_or(now);
    assert!(next < now + SECOND, "{next:?}");
    write(&mut reports, &mut cluster, next + SECOND);
    let node = cluster.store.node(NodeId::from_bits(1)).unwrap();
    assert!(node.description.volumes.keys().eq(["volume-9999"]));
    assert_eq!(cluster.task(1).status.health(), Health::Unhealthy);
    assert_eq!(reports.next_due(), None);
}

#[test]
fn normal_load_of_many_tasks_is_not_throttled() {
    const TASKS: u128 = 500;
    let mut cluster = Cluster::default();
    let web = service(1, "web", 0);
    cluster.put(web.clone());
    cluster.put(node(1));
    for number in 1..=TASKS {
        let slot = u64::try_from(number).unwrap();
        cluster.put(placed(task(number, &web, slot), 1, TaskState::Assigned));
    }
    let (mut reports, mut now) = (Reports::default(), BEGIN);
    // All tasks start within ten seconds and send typical reports.
    for state in [TaskState::Preparing, TaskState::Ready, TaskState::Starting, TaskState::Running] {
        for number in 1..=TASKS {
            now += SECOND / 200;
            let container_id = "0123456789abcdef".repeat(4);
            let message = "a few words of what goes on".to_owned();
            let reported = TaskStatus { container_id, message, ..status(state, Health::None) };
            report(&mut reports, &cluster, 1, number, reported);
            write(&mut reports, &mut cluster, now);
            let next = reports.next_due().unwrap_or(now);
            assert!(next < now + SECOND / 10, "the {state} report of task {number} was delayed");
        }
    }
}

#[test]
fn batch_size_is_bounded() {
    let (mut cluster, mut reports) = (cluster(), Reports::default());
    for number in 1..=40 {
        cluster.put(node(number));
        let volumes = [("x".repeat(900_000), Default::default())].into();
        let inventory = Inventory { volumes, ..Inventory::default() };
        reports.queue_inventory(NodeId::from_bits(number), inventory);
    }
    let mut rounds = 0;
    while reports.next_due().is_some() {
        let count = write(&mut reports, &mut cluster, BEGIN);
        assert!((1..=2).contains(&count), "{count}");
        rounds += 1;
    }
    assert_eq!(rounds, 20);
    let volumes = [("x".repeat(2 << 20), Default::default())].into();
    reports.queue_inventory(NodeId::from_bits(1), Inventory { volumes, ..Inventory::default() });
    let later = BEGIN + SECOND * 60;
    assert_eq!(reports.take(&cluster.store, later).refused.len(), 1);
}

#[test]
fn port_conflict_is_unwritten_until_the_store_has_it() {
    let mut cluster = cluster();
    let mut reports = Reports::default();
    let id = NodeId::from_bits(1);
    let conflict = PortConflict { port: 8080, holder: "x".repeat(1000), ..PortConflict::default() };
    let inventory = Inventory { port_conflicts: vec![conflict], ..Inventory::default() };
    let is_unwritten = |reports: &Reports, cluster: &Cluster| {
        reports.has_unwritten_port_conflict(cluster.store.node(id).unwrap())
    };

    reports.queue_inventory(id, inventory);
    let batch = reports.take(&cluster.store, BEGIN);
    assert!(is_unwritten(&reports, &cluster), "the batch is not committed");

    cluster.apply(batch.changes);
    assert!(!is_unwritten(&reports, &cluster));
}
