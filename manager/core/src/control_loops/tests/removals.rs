//! Removals while the other control loops are paused.

use std::collections::BTreeSet;

use shoal_proto::NodeId;

use super::*;
use crate::control_loops::Removals;

/// Runs only the removals, for a simulated hour. The agents respond unless their nodes are
/// `unresponsive`.
fn run_removals(leader: &mut Leader, unresponsive: &BTreeSet<NodeId>) {
    let mut removals = Removals::default();
    for minute in 0..60 {
        let uptime = Duration::from_secs(60 * minute);
        let changes = leader
            .cluster
            .with(|store, context| removals.run(store, unresponsive, uptime, context));
        leader.cluster.apply(changes);
        if unresponsive.is_empty() {
            leader.cluster.run_agents();
        }
    }
}

#[test]
fn removal_completes_and_changes_nothing_else() {
    for unresponsive in [BTreeSet::new(), BTreeSet::from([node(1).id])] {
        let mut leader = Leader::new(1);
        leader.deploy(&app());
        leader.deploy(&stack_spec("other", &["web"]));
        leader.settle();
        leader.deploy(&stack_spec("new", &["web"]));
        let kept = lookup::task(&leader.cluster.store, "other_web.1").unwrap().clone();

        leader.cluster.commit(|store, context, changes| {
            remove_stack(store.stack_by_name("app").unwrap(), context, changes);
        });
        run_removals(&mut leader, &unresponsive);

        let store = &leader.cluster.store;
        assert!(store.stack_by_name("app").is_none(), "{unresponsive:?}");
        assert_eq!(store.services().count(), 2);
        assert_eq!(Vec::from_iter(store.tasks()), [&kept]);
        assert_eq!(store.down_nodes().count(), 0);

        leader.control = Control::new(store);
        leader.settle();
        leader.assert_converged("after the pause");
    }
}
