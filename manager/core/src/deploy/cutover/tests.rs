//! Deploys closed stacks on two nodes.

use std::time::Duration;

use shoal_proto::v1::{ClusterState, NodeRole, VolumeCopy};
use shoal_proto::{NodeId, PROTOCOL_VERSION};

use super::*;
use crate::control_loops::Control;
use crate::deploy::deploy_stack;
use crate::store::{self, Meta};
use crate::testing::{Cluster, node, stack_spec};

fn cluster_at(protocol: u32) -> Cluster {
    let mut cluster = Cluster::default();
    let state = ClusterState { protocol, ..ClusterState::default() };
    cluster.put(store::Cluster { meta: Meta::default(), state });
    cluster.put(node(1));
    cluster.put(node(2));
    cluster
}

fn deploy(cluster: &mut Cluster, closed_on: Option<u128>) -> Result<(), CutoverError> {
    let cutover = closed_on.map(|number| StackCutover { node_id: node(number).id.to_string() });
    cluster.commit(|store, context, changes| {
        deploy_stack(store, stack_spec("app", &["a", "b", "c"]), true, context, changes).unwrap();
        let result = apply(store, cutover.as_ref(), changes);
        if result.is_err() {
            *changes = Changes::default();
        }
        result
    })
}

#[test]
fn a_deploy_neither_opens_nor_closes_an_existing_stack() {
    let cluster = &mut cluster_at(PROTOCOL_VERSION);
    assert_eq!(deploy(cluster, Some(3)), Err(CutoverError::UnknownNode));
    deploy(cluster, Some(1)).unwrap();
    deploy(cluster, Some(1)).unwrap();
    assert_eq!(deploy(cluster, None), Err(CutoverError::Unfinished("app".to_owned())));
    cluster.commit(|store, context, changes| {
        open(store.stack_by_name("app").unwrap(), context, changes);
    });
    assert_eq!(deploy(cluster, Some(1)), Err(CutoverError::Open("app".to_owned())));
    deploy(cluster, None).unwrap();
}

/// Returns the node of each task once the control loops have run.
fn placements(cluster: &mut Cluster) -> Vec<Option<NodeId>> {
    for _ in 0..5 {
        let control =
            cluster.with(|store, context| Control::new(store).run(store, Duration::ZERO, context));
        cluster.apply(control.changes);
    }
    cluster.store.tasks().map(|task| task.node).collect()
}

#[test]
fn a_closed_stack_runs_on_its_node() {
    let cluster = &mut cluster_at(PROTOCOL_VERSION);
    deploy(cluster, Some(2)).unwrap();
    assert_eq!(placements(cluster), [Some(node(2).id); 3]);
}

#[test]
fn waiting_volumes_attract_their_slots_and_exclude_other_stacks() {
    for (owner, role, expected) in [
        ("app", NodeRole::Manager, 3),
        ("other", NodeRole::Manager, 0),
        ("app", NodeRole::Worker, 1),
    ] {
        let (mut cluster, mut holder) = (cluster_at(PROTOCOL_VERSION), node(2));
        holder.spec.set_role(role);
        for service in ["a", "b", "c"] {
            let copy = VolumeCopy { stack: owner.to_owned(), ..VolumeCopy::default() };
            holder.description.volumes.insert(format!("app_{service}.1-0123456789abcdef"), copy);
        }
        cluster.put(holder);
        deploy(&mut cluster, None).unwrap();
        let nodes = placements(&mut cluster).into_iter().map(Option::unwrap);
        assert_eq!(nodes.filter(|id| *id == node(2).id).count(), expected, "{owner} on a {role:?}");
    }
}
