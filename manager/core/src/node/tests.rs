use super::*;
use crate::store::{self, Meta};
use crate::testing::{Cluster, node, placed, service, task};
use shoal_proto::v1::{ClusterState, TaskState};

fn by_name<'a>(store: &'a Store, name: &str) -> &'a Node {
    store.nodes().find(|node| node.spec.name == name).expect("the node exists")
}

#[test]
fn update_changes_only_labels_and_availability() {
    let mut cluster = Cluster::default();
    let mut worker = node(1);
    worker.spec.labels.insert("old".to_owned(), "1".to_owned());
    cluster.put(worker.clone());
    let request = NodeUpdate {
        availability: Some(NodeAvailability::Drain),
        role: None,
        add_labels: BTreeMap::from([("zone".to_owned(), "eu".to_owned())]),
        remove_labels: vec!["old".to_owned(), "never-there".to_owned()],
        remove_stand_ins: Vec::new(),
    };
    cluster
        .commit(|store, context, changes| {
            update(store, by_name(store, "node-1"), &request, context, changes)
        })
        .unwrap();
    let now = by_name(&cluster.store, "node-1");
    assert_eq!(now.spec.availability(), NodeAvailability::Drain);
    assert_eq!(now.spec.labels, request.add_labels);
    assert_eq!(now.description, worker.description);
    let (done, changes) = cluster.propose(|store, context, changes| {
        update(store, by_name(store, "node-1"), &request, context, changes)
    });
    assert!(done.is_ok() && changes.is_empty(), "nothing is left to change");
}

#[test]
fn forced_removal_deletes_node_and_tasks() {
    let mut cluster = Cluster::default();
    let web = service(1, "web", 1);
    cluster.put(node(1));
    cluster.put(web.clone());
    cluster.put(placed(task(1, &web, 1), 1, TaskState::Running));
    let try_remove = |cluster: &mut Cluster, force| {
        cluster.propose(|store, context, changes| {
            remove(store, by_name(store, "node-1"), force, context, changes)
        })
    };
    let (refused, changes) = try_remove(&mut cluster, false);
    assert!(refused.unwrap_err().to_string().contains("--force") && changes.is_empty());
    let (done, changes) = try_remove(&mut cluster, true);
    done.unwrap();
    cluster.apply(changes);
    assert_eq!((cluster.store.nodes().count(), cluster.store.tasks().count()), (0, 0));
}

#[test]
fn revocation_covers_previous_certificate_validity() {
    let (mut cluster, year) = (Cluster::default(), Duration::from_hours(365 * 24));
    let former_validity = Some(shoal_proto::api::time::proto_duration(year));
    let state = ClusterState { former_validity, ..ClusterState::default() };
    cluster.put(store::Cluster { meta: Meta::default(), state });
    cluster.put(node(1));
    let (now, changes) = cluster.propose(|store, context, changes| {
        remove(store, by_name(store, "node-1"), true, context, changes).unwrap();
        context.now
    });
    cluster.apply(changes);
    assert_eq!(
        cluster.store.cluster().unwrap().state.removed[0].until,
        Some(timestamp(now + year))
    );
}

/// Creates `count` managers, with those in `down` marked as down, and worker node 9.
fn managers(count: u128, down: &[u128]) -> Cluster {
    let mut cluster = Cluster::default();
    for number in 1..=count {
        let mut manager = node(number);
        manager.spec.set_role(NodeRole::Manager);
        manager.raft_id = NonZeroU64::new(number as u64);
        if down.contains(&number) {
            manager.status.set_state(NodeState::Down);
        }
        cluster.put(manager);
    }
    cluster.put(node(9));
    cluster
}

fn set_role(cluster: &mut Cluster, name: &str, role: NodeRole) -> Result<(), NodeError> {
    let request = NodeUpdate { role: Some(role), ..NodeUpdate::default() };
    cluster.commit(|store, context, changes| {
        update(store, by_name(store, name), &request, context, changes)
    })
}

#[test]
fn promotion_assigns_and_demotion_clears_raft_id() {
    let mut cluster = managers(1, &[]);
    set_role(&mut cluster, "node-9", NodeRole::Manager).unwrap();
    let id = by_name(&cluster.store, "node-9").raft_id;
    assert!(id.is_some_and(|id| id.get() > 1));
    set_role(&mut cluster, "node-9", NodeRole::Worker).unwrap();
    let demoted = by_name(&cluster.store, "node-9");
    assert_eq!(demoted.effective_role(), NodeRole::Manager, "the node is still a Raft member");
    let members = |ids: &[u64]| ids.iter().copied().collect();
    let still = members(&[1, id.unwrap().get()]);
    let (_, changes) = cluster.propose(|store, context, changes| {
        finish_demotions(store, &still, context, changes);
        Ok::<_, NodeError>(())
    });
    assert!(changes.is_empty());
    cluster
        .commit(|store, context, changes| {
            finish_demotions(store, &members(&[1]), context, changes);
            Ok::<_, NodeError>(())
        })
        .unwrap();
    assert_eq!(by_name(&cluster.store, "node-9").effective_role(), NodeRole::Worker);
    set_role(&mut cluster, "node-9", NodeRole::Manager).unwrap();
    assert_ne!(by_name(&cluster.store, "node-9").raft_id, id);
}

#[test]
fn rejects_role_change_that_loses_quorum() {
    let demote = |cluster: &mut Cluster, name| set_role(cluster, name, NodeRole::Worker);
    let only = demote(&mut managers(1, &[]), "node-1");
    assert!(matches!(only, Err(NodeError::LastManager { .. })));
    let third = demote(&mut managers(3, &[3]), "node-1");
    assert!(matches!(third, Err(NodeError::Quorum { left: 2, reachable: 1, needed: 2, .. })));
    demote(&mut managers(3, &[3]), "node-3").unwrap();
    let seven = set_role(&mut managers(7, &[]), "node-9", NodeRole::Manager);
    assert_eq!(seven, Err(NodeError::TooMany));
}

#[test]
fn concurrent_promotions_respect_manager_limit() {
    let mut cluster = managers(6, &[]);
    cluster.put(node(8));
    cluster.put(store::Cluster { meta: Meta::default(), state: ClusterState::default() });
    let request = NodeUpdate { role: Some(NodeRole::Manager), ..NodeUpdate::default() };
    let promote = |cluster: &mut Cluster, name| {
        let (done, changes) = cluster.propose(|store, context, changes| {
            update(store, by_name(store, name), &request, context, changes)
        });
        done.map(|()| changes)
    };
    let [first, second] = ["node-8", "node-9"].map(|name| promote(&mut cluster, name).unwrap());
    cluster.apply(first);
    let index = cluster.store.version() + 1;
    assert!(cluster.store.apply(index, second).is_err(), "concurrent promotions must conflict");
    assert_eq!(promote(&mut cluster, "node-9"), Err(NodeError::TooMany));
}

#[test]
fn manager_removal_requires_force_and_quorum() {
    let try_remove = |cluster: &mut Cluster, name, force| {
        let (done, _) = cluster.propose(|store, context, changes| {
            remove(store, by_name(store, name), force, context, changes)
        });
        done
    };
    let refused = try_remove(&mut managers(3, &[3]), "node-3", false);
    assert!(matches!(refused, Err(NodeError::Manager { .. })));
    let refused = try_remove(&mut managers(3, &[3]), "node-1", true);
    assert!(matches!(refused, Err(NodeError::Quorum { .. })));
    try_remove(&mut managers(3, &[3]), "node-3", true).unwrap();
    let refused = try_remove(&mut managers(3, &[]), "node-3", true);
    assert!(matches!(refused, Err(NodeError::LiveManager { .. })));
}
