//! Tests for manually stopped containers. Every pass has a new leader.

use shoal_proto::v1::{
    Dependency, ManualState, ManualStop, NodeAvailability, NodeState, RunState, TaskState,
};

use super::super::{counts, dependency, manual_stop, run_state};
use super::{WEB, act, reconcile, render_tasks};
use crate::store::{Change, Service, Task};
use crate::testing::{Cluster, node, placed, service};

fn web(cluster: &Cluster) -> Service {
    Service::clone(cluster.store.service(WEB).unwrap())
}

fn last(cluster: &Cluster) -> Task {
    Task::clone(cluster.store.tasks().max_by_key(|task| task.order()).unwrap())
}

/// Creates a service whose only container is stopped on node 1.
fn stopped() -> Cluster {
    let mut cluster = Cluster::default();
    cluster.put(node(1));
    cluster.put(service(1, "web", 1));
    reconcile(&mut cluster);
    let mut task = placed(last(&cluster), 1, TaskState::Running);
    task.status.container_id = task.id.to_string();
    task.status.set_manual_state(ManualState::Stopped);
    cluster.put(task);
    reconcile(&mut cluster);
    cluster
}

fn evict(cluster: &mut Cluster, is_lost: bool) {
    let mut node = (**cluster.store.nodes().next().unwrap()).clone();
    match is_lost {
        true => node.status.set_state(NodeState::Down),
        false => node.spec.set_availability(NodeAvailability::Drain),
    }
    cluster.put(node);
    reconcile(cluster);
}

#[test]
fn stopped_container_keeps_its_slot_and_is_not_expected_to_run() {
    let mut cluster = stopped();
    assert_eq!(render_tasks(&cluster), "1:running");
    assert!(manual_stop::is_stopped_by_operator(&cluster.store, &web(&cluster)));
    for required in [true, false] {
        let wanted = Dependency { service: "web".to_owned(), required, ..Dependency::default() };
        assert_eq!(dependency::is_met(&cluster.store, &wanted), !required);
    }
    act(&mut cluster, "scale 2");
    act(&mut cluster, "agents");
    let counts = counts(&cluster.store, &web(&cluster));
    assert_eq!((counts.running, counts.desired, counts.stopped), (1, 1, 1));
    act(&mut cluster, "scale 1");
    assert_eq!(render_tasks(&cluster), "1:running/remove 2:running");
}

#[test]
fn replacement_inherits_the_stop() {
    for is_lost in [false, true] {
        let mut cluster = stopped();
        let old = last(&cluster).id;
        evict(&mut cluster, is_lost);
        cluster.put(node(2));
        let new = placed(last(&cluster), 2, TaskState::Ready);
        cluster.put(new);
        reconcile(&mut cluster);
        if !is_lost {
            let mut status = cluster.store.task(old).unwrap().status.clone();
            status.set_state(TaskState::Shutdown);
            cluster.apply(vec![Change::Report { task: old, status }]);
            reconcile(&mut cluster);
        }
        let new = last(&cluster);
        assert_eq!((new.manual_stop, new.desired), (ManualStop::Inherited, TaskState::Running));
        assert!(manual_stop::is_stopped_by_operator(&cluster.store, &web(&cluster)));
    }
}

#[test]
fn node_removal_start_update_and_rescaling_end_the_stop() {
    fn cancel(cluster: &mut Cluster) {
        let web = web(cluster);
        cluster
            .commit(|store, context, changes| manual_stop::cancel(store, &web, context, changes));
    }
    let actions: [fn(&mut Cluster); 6] = [
        |cluster| {
            evict(cluster, true);
            cluster.commit(|store, context, changes| {
                crate::node::release_tasks(store, &node(1), context, changes)
            });
        },
        cancel,
        |cluster| {
            evict(cluster, false);
            cancel(cluster);
        },
        |cluster| act(cluster, "update"),
        |cluster| ["scale 0", "scale 1"].into_iter().for_each(|step| act(cluster, step)),
        |cluster| {
            for state in [RunState::Stopped, RunState::Started] {
                let web = web(cluster);
                cluster.commit(|store, context, changes| {
                    changes.update(context, run_state::with_state(store, &web, state, context));
                });
                reconcile(cluster);
            }
        },
    ];
    for (index, action) in actions.into_iter().enumerate() {
        let mut cluster = stopped();
        action(&mut cluster);
        reconcile(&mut cluster);
        let new = last(&cluster);
        assert!(new.is_live() && !new.is_suspended(), "{index}: {}", render_tasks(&cluster));
    }
}
