//! Tests for write conflicts between a control pass and other writers.

use std::collections::BTreeSet;

use shoal_proto::v1::{NodeAvailability, Resources};

use super::*;
use crate::control_loops::MAX_BATCH_SIZE;
use crate::store::{Conflict, Observation, Store};

const SERVICES: [&str; 4] = ["a", "b", "c", "d"];

/// Deploys a stack on two nodes and runs one pass without committing it.
fn uncommitted_pass() -> (Leader, Store, Vec<Change>) {
    let mut leader = Leader::new(2);
    leader.deploy(&stack_spec("app", &SERVICES));
    let control = &mut leader.control;
    let pass = leader.cluster.with(|store, context| control.run(store, Duration::ZERO, context));
    let store = leader.cluster.store.clone();
    (leader, store, pass.changes)
}

fn refused(leader: &Leader, changes: &[Change]) -> Conflict {
    let mut store = leader.cluster.store.clone();
    store.apply(store.version() + 1, changes.to_vec()).expect_err("a concurrent write conflicts")
}

/// Commits a conflicting change, then the rest of the pass. Returns the services whose tasks were
/// committed.
fn commit_remainder(change: impl FnOnce(&Store) -> Object) -> BTreeSet<String> {
    let (mut leader, store, changes) = uncommitted_pass();
    let events = leader.cluster.put(change(&store));
    let conflict = refused(&leader, &changes);
    let left = leader
        .control
        .handle_conflict(&store, changes, &conflict)
        .expect("the conflict affects only some services");
    leader.control.observe(&leader.cluster.store, &events);
    leader.commit(left);
    let tasks = leader.cluster.store.tasks().map(|task| task.service_name.to_string());
    let committed = tasks.collect();
    leader.settle();
    leader.assert_converged("after the conflict");
    committed
}

#[test]
fn service_conflict_does_not_block_other_services() {
    let committed = commit_remainder(|store| {
        let mut service = (**store.service_by_name("app_b").unwrap()).clone();
        crate::testing::spec_of(&mut service).sticky = true;
        service.into()
    });
    assert_eq!(committed, ["app_a", "app_c", "app_d"].map(str::to_owned).into());
}

#[test]
fn concurrent_drain_blocks_only_tasks_for_that_node() {
    let committed = commit_remainder(|store| {
        let mut node = (**store.nodes().next().unwrap()).clone();
        node.spec.set_availability(NodeAvailability::Drain);
        node.into()
    });
    assert_eq!(committed.len(), 2, "{committed:?}");
}

#[test]
fn node_observations_do_not_conflict() {
    let (mut leader, _, changes) = uncommitted_pass();
    let nodes: Vec<_> = leader.cluster.store.nodes().cloned().collect();
    for node in nodes {
        let mut description = node.description.clone();
        description.resources = Some(Resources { nano_cpus: 1, ..Resources::default() });
        let seen = [
            Observation::Description(Box::new(description)),
            Observation::Volumes([("data".to_owned(), Default::default())].into()),
            Observation::Status(Box::default()),
        ];
        let seen = seen.map(|seen| Change::Observe { node: node.id, seen });
        assert_eq!(leader.cluster.apply(seen.to_vec()).len(), 3);
    }
    leader.commit(changes);
    assert_eq!(leader.cluster.store.tasks().count(), SERVICES.len());
}

#[test]
fn batch_limit_recovers_after_shrinking() {
    let mut control = Control::new(&Store::default());
    (0..20).for_each(|_| control.shrink_batch());
    assert_eq!(control.batch_limit, 1);
    (0..20).for_each(|_| control.committed());
    assert_eq!(control.batch_limit, MAX_BATCH_SIZE);
}
