//! Tests that a task with a static address stops only for a replacement that is prepared.

use std::sync::Arc;

use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::v1::{ClusterState, TaskState, UpdateOrder};

use super::{act, newest, reconcile, render_tasks};
use crate::allocator::Allocator;
use crate::store::{self, Meta};
use crate::testing::{Cluster, attached, network, service, spec_of, task_spec_of};

const WAITS: &str = "(waiting for the old web.1 to stop)";

fn allocate(cluster: &mut Cluster) {
    cluster.commit(|store, context, changes| Allocator::default().run(store, context, changes));
    reconcile(cluster);
}

fn addresses(cluster: &Cluster) -> Vec<String> {
    let task = cluster.store.task(newest(cluster, "web.1")).unwrap();
    task.networks.iter().map(|held| held.address.to_string()).collect()
}

/// Returns a cluster with this protocol version, whose service has begun an update in this order.
fn updating(protocol: u32, order: UpdateOrder) -> Cluster {
    let mut cluster = Cluster::default();
    let state = ClusterState { protocol, ..ClusterState::default() };
    cluster.put(store::Cluster { meta: Meta::default(), state });

    let net = network(1, "net", "10.9.0.0/24");
    let mut web = service(1, "web", 1);
    task_spec_of(&mut web).networks = vec![attached(&net)];
    task_spec_of(&mut web).networks[0].address = "10.9.0.9".to_owned();
    spec_of(&mut web).update.get_or_insert_default().set_order(order);
    cluster.put(net);
    cluster.put(web);

    reconcile(&mut cluster);
    allocate(&mut cluster);
    act(&mut cluster, "agents");
    assert_eq!(render_tasks(&cluster), "1:running");
    act(&mut cluster, "update");
    allocate(&mut cluster);
    cluster
}

fn oldest(cluster: &Cluster) -> &Arc<store::Task> {
    cluster.store.tasks().min_by_key(|task| task.order()).unwrap()
}

#[test]
fn rejected_trial_task_keeps_the_old_task() {
    for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
        let mut cluster = updating(PROTOCOL_VERSION, order);
        assert_eq!(render_tasks(&cluster), format!("1:running 1:pending/ready {WAITS}"));
        assert_eq!(addresses(&cluster), [""; 0]);

        act(&mut cluster, "place");
        act(&mut cluster, "rejected web.1");
        allocate(&mut cluster);
        assert_eq!(oldest(&cluster).desired, TaskState::Running, "{order:?}");
    }
}

#[test]
fn prepared_trial_task_gives_way_to_a_task_with_the_address() {
    for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
        let mut cluster = updating(PROTOCOL_VERSION, order);
        act(&mut cluster, "agents");
        let expected = format!("1:running/shutdown 1:ready/shutdown 1:new/ready {WAITS}");
        assert_eq!(render_tasks(&cluster), expected, "{order:?}");

        cluster.run_agents();
        allocate(&mut cluster);
        act(&mut cluster, "agents");
        assert_eq!(render_tasks(&cluster), "1:shutdown/shutdown 1:shutdown/shutdown 1:running");
        assert_eq!(addresses(&cluster), ["10.9.0.9/24"]);
    }
}

#[test]
fn old_task_stops_first_until_all_managers_know_trial_tasks() {
    let cluster = updating(11, UpdateOrder::StopFirst);
    assert_eq!(render_tasks(&cluster), format!("1:running/shutdown 1:new/ready {WAITS}"));
}
