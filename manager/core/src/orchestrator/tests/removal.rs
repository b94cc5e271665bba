//! Tests for the removal order of stacks, services and networks.

use shoal_proto::v1::{Dependency, TaskState};
use shoal_proto::{NodeId, StackId};

use super::{act, newest, reconcile, render_tasks};
use crate::store::{Key, Stack};
use crate::testing::{Cluster, attached, network, service, spec_of, stack, task_spec_of};

/// Returns the keys of all objects except tasks.
fn non_task_keys(cluster: &Cluster) -> Vec<Key> {
    let keys = cluster.store.objects().map(|object| object.key());
    keys.filter(|key| !matches!(key, Key::Task(_))).collect()
}

#[test]
fn stack_is_deleted_after_last_task() {
    let mut cluster = Cluster::default();
    let mut net = network(1, "app_net", "");
    let mut web = service(1, "web", 3);
    net.stack = Some(StackId::from_bits(1));
    web.stack = net.stack;
    task_spec_of(&mut web).networks = vec![attached(&net)];
    cluster.put(stack(1, "app"));
    cluster.put(net);
    cluster.put(web);
    reconcile(&mut cluster);
    act(&mut cluster, "agents");
    act(&mut cluster, "scale 4");
    let whole = non_task_keys(&cluster);

    cluster.put(Stack { removing: true, ..stack(1, "app") });
    reconcile(&mut cluster);
    assert_eq!(render_tasks(&cluster), "1:running/remove 2:running/remove 3:running/remove");
    for (ended, left) in
        [("web.3", "1:running/remove 2:running/remove"), ("web.1", "2:running/remove")]
    {
        act(&mut cluster, &format!("shutdown {ended}"));
        assert_eq!(render_tasks(&cluster), left);
        assert_eq!(non_task_keys(&cluster), whole, "after {ended} stopped");
    }
    let last = newest(&cluster, "web.2");
    cluster.report(last, TaskState::Failed);
    reconcile(&mut cluster);
    let left: Vec<Key> = cluster.store.objects().map(|object| object.key()).collect();
    assert_eq!(left, [Key::Node(NodeId::from_bits(1))], "only the node remains");
}

#[test]
fn dependents_are_removed_first_unless_cyclic() {
    for (of_db, leaving) in [(None, vec!["web"]), (Some("web"), vec!["web", "db"])] {
        let mut cluster = Cluster::default();
        let app = Stack { removing: true, ..stack(1, "app") };
        cluster.put(app.clone());
        for (number, name, needs) in [(1, "web", Some("db")), (2, "db", of_db)] {
            let mut member = service(number, name, 1);
            member.stack = Some(app.id);
            let on = |other: &str| Dependency { service: other.to_owned(), ..Default::default() };
            spec_of(&mut member).depends_on.extend(needs.map(on));
            cluster.put(member);
        }
        cluster.commit(|store, context, changes| {
            crate::orchestrator::reconcile_stack(store, &app, context, changes);
        });
        let going = cluster.store.services().filter(|service| service.removing);
        assert_eq!(going.map(|service| &service.spec.name).collect::<Vec<_>>(), leaving);
    }
}

#[test]
fn undeclared_network_is_deleted_once_unused() {
    let mut cluster = Cluster::default();
    let mut net = network(1, "app_net", "");
    net.stack = Some(StackId::from_bits(1));
    let mut web = service(1, "web", 0);
    task_spec_of(&mut web).networks = vec![attached(&net)];
    cluster.put(stack(1, "app"));
    cluster.put(net);
    cluster.put(web.clone());
    reconcile(&mut cluster);
    assert_eq!(cluster.store.networks().count(), 1);

    task_spec_of(&mut web).networks.clear();
    cluster.put(web);
    reconcile(&mut cluster);
    assert_eq!(cluster.store.networks().count(), 0);
    assert_eq!(cluster.store.stacks().count(), 1);
}
