//! Tests for nodes that go down, recover or are drained.

use shoal_proto::NodeId;
use shoal_proto::v1::{NodeAvailability, NodeState, TaskState};

use super::{LeaderState, newest, reconcile, reconcile_with, render_tasks};
use crate::store::Attachment;
use crate::testing::{Cluster, attached, network, node, placed, service};

/// Creates a service with one running task on each of nodes 1 and 2.
fn running() -> Cluster {
    let mut cluster = Cluster::default();
    cluster.put(node(1));
    cluster.put(node(2));
    cluster.put(service(1, "web", 2));
    reconcile(&mut cluster);
    for (slot, node_number) in [("web.1", 1), ("web.2", 2)] {
        let id = newest(&cluster, slot);
        let task = (**cluster.store.task(id).unwrap()).clone();
        cluster.put(placed(task, node_number, TaskState::Running));
    }
    reconcile(&mut cluster);
    assert_eq!(render_tasks(&cluster), "1:running 2:running");
    cluster
}

fn change(cluster: &mut Cluster, number: u128, change: impl FnOnce(&mut crate::store::Node)) {
    let mut node = (**cluster.store.node(NodeId::from_bits(number)).unwrap()).clone();
    change(&mut node);
    cluster.put(node);
    reconcile(cluster);
}

#[test]
fn task_on_down_node_is_replaced_immediately() {
    let mut cluster = running();
    change(&mut cluster, 1, |node| node.status.set_state(NodeState::Down));
    assert_eq!(render_tasks(&cluster), "1:running 1:new 2:running");
    let id = newest(&cluster, "web.1");
    let task = (**cluster.store.task(id).unwrap()).clone();
    cluster.put(placed(task, 2, TaskState::Running));
    reconcile(&mut cluster);
    // When the node returns, it must stop the replaced task.
    change(&mut cluster, 1, |node| node.status.set_state(NodeState::Ready));
    assert_eq!(render_tasks(&cluster), "1:running/shutdown 1:running 2:running");
    cluster.run_agents();
    reconcile(&mut cluster);
    assert_eq!(render_tasks(&cluster), "1:shutdown/shutdown 1:running 2:running");
}

#[test]
fn node_that_returns_before_replacement_keeps_task() {
    let mut cluster = running();
    let id = newest(&cluster, "web.1");
    change(&mut cluster, 1, |node| node.status.set_state(NodeState::Down));
    assert_eq!(render_tasks(&cluster), "1:running 1:new 2:running");
    change(&mut cluster, 1, |node| node.status.set_state(NodeState::Ready));
    reconcile(&mut cluster);
    assert_eq!(render_tasks(&cluster), "1:running 1:shutdown/shutdown 2:running");
    assert!(cluster.store.task(id).unwrap().is_live());
}

#[test]
fn lost_task_releases_static_address() {
    let mut cluster = running();
    let net = network(1, "net", "10.9.0.0/24");
    let mut requested = attached(&net);
    requested.address = "10.9.0.9".to_owned();
    let held = Attachment {
        network: net.id,
        address: "10.9.0.9/24".parse().unwrap(),
        aliases: Vec::new(),
        stable: false,
    };
    cluster.put(net);
    let web = (**cluster.store.service_by_name("web").unwrap()).clone();
    let mut spec = (*web.spec).clone();
    spec.task.get_or_insert_default().networks = vec![requested];
    cluster.put(crate::store::Service { spec: spec.into(), ..web });
    let id = newest(&cluster, "web.1");
    let old = (**cluster.store.task(id).unwrap()).clone();
    cluster.put(crate::store::Task { networks: vec![held], ..old });
    change(&mut cluster, 1, |node| node.status.set_state(NodeState::Down));
    reconcile(&mut cluster);
    assert_eq!(cluster.store.task(id).unwrap().networks, []);
    assert_eq!(render_tasks(&cluster), "1:running 1:new 2:running");
}

#[test]
fn service_removal_completes_despite_down_node() {
    let mut cluster = running();
    change(&mut cluster, 1, |node| node.status.set_state(NodeState::Down));
    let web = (**cluster.store.service_by_name("web").unwrap()).clone();
    cluster.put(crate::store::Service { removing: true, ..web });
    reconcile(&mut cluster);
    cluster.run_agents();
    reconcile(&mut cluster);
    assert_eq!((render_tasks(&cluster), cluster.store.services().count()), (String::new(), 0));
}

#[test]
fn drain_stops_task_once_replacement_is_ready() {
    let mut cluster = running();
    change(&mut cluster, 1, |node| node.spec.set_availability(NodeAvailability::Drain));
    let waits = "(waiting for the old web.1 to stop)";
    assert_eq!(render_tasks(&cluster), format!("1:running 1:new/ready {waits} 2:running"));
    let id = newest(&cluster, "web.1");
    let task = (**cluster.store.task(id).unwrap()).clone();
    cluster.put(placed(task, 2, TaskState::Ready));
    reconcile(&mut cluster);
    assert_eq!(
        render_tasks(&cluster),
        format!("1:running/shutdown 1:ready/ready {waits} 2:running")
    );
    cluster.run_agents();
    reconcile(&mut cluster);
    assert_eq!(render_tasks(&cluster), "1:shutdown/shutdown 1:ready 2:running");
}

#[test]
fn drain_stops_task_without_schedulable_replacement() {
    let mut cluster = running();
    change(&mut cluster, 1, |node| node.spec.set_availability(NodeAvailability::Drain));
    let id = newest(&cluster, "web.1");
    let mut task = (**cluster.store.task(id).unwrap()).clone();
    task.status.error = "no suitable node".to_owned();
    cluster.put(task);
    reconcile(&mut cluster);
    assert!(
        render_tasks(&cluster).starts_with("1:running/shutdown 1:new/ready"),
        "{}",
        render_tasks(&cluster)
    );
}

/// Creates the cluster from [`running`] with fencing enabled.
fn fenced() -> Cluster {
    let mut cluster = running();
    let web = (**cluster.store.service_by_name("web").unwrap()).clone();
    let mut spec = (*web.spec).clone();
    spec.task.get_or_insert_default().fenced = true;
    cluster.put(crate::store::Service { spec: spec.into(), ..web });
    for task in cluster.store.tasks().cloned().collect::<Vec<_>>() {
        let mut new = (*task).clone();
        std::sync::Arc::make_mut(&mut new.spec).fenced = true;
        cluster.put(new);
    }
    cluster
}

fn lose(cluster: &mut Cluster, number: u128) {
    let now = cluster.now;
    change(cluster, number, |node| *node = crate::node::marked_down(node, now));
}

#[test]
fn fenced_task_is_replaced_after_lease_expires() {
    let mut cluster = fenced();
    let mut memory = LeaderState::default();
    let mut node = (**cluster.store.node(NodeId::from_bits(1)).unwrap()).clone();
    node.status.set_state(NodeState::Down);
    cluster.put(node);
    reconcile_with(&mut cluster, &mut memory);
    assert!(
        render_tasks(&cluster)
            .starts_with("1:running 1:new/ready (waiting for unreachable node node-1")
    );
    let id = newest(&cluster, "web.1");
    let task = (**cluster.store.task(id).unwrap()).clone();
    cluster.put(placed(task, 2, TaskState::Ready));
    // The lease plus the margin for renewals by a partitioned leader.
    let lease = crate::rules::settings::FENCING_LEASE + std::time::Duration::from_secs(2);
    cluster.now += lease - std::time::Duration::from_millis(1);
    reconcile_with(&mut cluster, &mut memory);
    let held = (**cluster.store.task(id).unwrap()).clone();
    assert_eq!(held.desired, TaskState::Ready);
    assert!(held.waiting_for.contains("unreachable node node-1"), "{}", held.waiting_for);
    cluster.now += std::time::Duration::from_millis(1);
    reconcile_with(&mut cluster, &mut memory);
    assert_eq!(cluster.store.task(id).unwrap().desired, TaskState::Running);
}

#[test]
fn fence_is_lifted_when_node_returns_or_is_removed() {
    let mut cluster = fenced();
    lose(&mut cluster, 1);
    change(&mut cluster, 1, |node| node.status.set_state(NodeState::Ready));
    reconcile(&mut cluster);
    assert_eq!(render_tasks(&cluster), "1:running 1:shutdown/shutdown 2:running");

    let mut cluster = fenced();
    lose(&mut cluster, 1);
    let node = (**cluster.store.node(NodeId::from_bits(1)).unwrap()).clone();
    cluster
        .commit(|store, context, changes| crate::node::remove(store, &node, true, context, changes))
        .unwrap();
    reconcile(&mut cluster);
    assert_eq!(render_tasks(&cluster), "1:new 2:running");
}

#[test]
fn fencing_survives_scaling_down_and_up() {
    let mut cluster = fenced();
    lose(&mut cluster, 1);
    let scale = |cluster: &mut Cluster, replicas| {
        let web = (**cluster.store.service_by_name("web").unwrap()).clone();
        cluster
            .commit(|store, context, changes| {
                crate::deploy::scale_service(store, &web, replicas, context, changes)
            })
            .unwrap();
        reconcile(cluster);
    };
    scale(&mut cluster, 1);
    scale(&mut cluster, 2);
    let id = newest(&cluster, "web.1");
    assert_eq!(
        cluster.store.task(id).unwrap().desired,
        TaskState::Ready,
        "{}",
        render_tasks(&cluster)
    );
}
