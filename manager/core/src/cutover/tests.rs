//! Deploys closed stacks on two nodes.

use std::time::Duration;

use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::v1::ClusterState;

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
    assert_eq!(deploy(&mut cluster_at(9), Some(1)), Err(CutoverError::Outdated));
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

#[test]
fn a_closed_stack_runs_on_its_node() {
    let cluster = &mut cluster_at(PROTOCOL_VERSION);
    deploy(cluster, Some(2)).unwrap();
    for _ in 0..5 {
        let control =
            cluster.with(|store, context| Control::new(store).run(store, Duration::ZERO, context));
        cluster.apply(control.changes);
    }
    let nodes: Vec<_> = cluster.store.tasks().map(|task| task.node).collect();
    assert_eq!(nodes, [Some(node(2).id); 3]);
}
