//! Tests of updates that add ingress ports.

use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::v1::{ClusterState, NodeAvailability, PortConflict};

use super::*;
use crate::orchestrator::rollout::{self, RolloutOutcome, RolloutTarget};
use crate::store::{self, Meta};

impl Script {
    /// Creates a service that has converged with port 6700.
    fn with_port(action: UpdateFailureAction) -> Self {
        let mut script = Self::new(1, UpdateConfig { failure_action: action.into(), ..config() });
        let state = ClusterState { protocol: PROTOCOL_VERSION, ..ClusterState::default() };
        script.cluster.put(store::Cluster { meta: Meta::default(), state });
        script.publish(6700);
        script.wait(30);
        script
    }

    fn publish(&mut self, number: u32) {
        self.change(ServiceSpec { ports: vec![port(number)], ..(*self.service().spec).clone() });
    }

    /// Makes a node without tasks report that `port` is held.
    fn hold(&mut self, port: u32, availability: NodeAvailability) {
        let (mut node, service_id) = (node(2), WEB.to_string());
        node.spec.set_availability(availability);
        node.status.port_conflicts = vec![PortConflict { port, service_id, ..Default::default() }];
        self.cluster.put(node);
        self.reconcile();
    }

    fn awaited(&self) -> RolloutTarget {
        RolloutTarget {
            is_stopped: false,
            service: WEB,
            name: "web".to_owned(),
            spec_version: self.service().spec_version,
            job_iteration: 0,
            since: self.cluster.now,
            is_paused: false,
        }
    }

    fn conflicts(&self) -> usize {
        rollout::port_conflicts(&self.cluster.store, &self.awaited()).len()
    }
}

#[test]
fn earlier_conflict_fails_no_update() {
    let mut script = Script::with_port(UpdateFailureAction::Rollback);
    script.hold(6700, NodeAvailability::Active);
    assert_eq!(script.conflicts(), 0);
    script.deploy("web:2");
    assert_eq!(script.conflicts(), 0);
    script.run_agents();
    script.wait(60);
    assert_eq!(script.service().update.state(), UpdateState::Completed);
}

#[test]
fn new_port_fails_until_it_is_free_on_the_nodes_in_use() {
    let mut script = Script::with_port(UpdateFailureAction::Pause);
    let hint = |script: &Script| {
        rollout::port_rollback_hint(&script.cluster.store, &script.awaited()).unwrap()
    };
    script.publish(9003);
    script.hold(9003, NodeAvailability::Active);
    script.wait(60);
    script.publish(9003);
    assert_eq!(script.conflicts(), 1);
    assert!(hint(&script).contains("\"ctl service rollback web\""));
    script.deploy("web:2");
    assert_eq!(script.conflicts(), 1);
    assert!(hint(&script).contains("\"ctl service rollback --to 2 web\""));
    script.hold(9003, NodeAvailability::Drain);
    assert_eq!(script.conflicts(), 0);
}

#[test]
fn lasting_conflict_triggers_the_rollback() {
    for replaces_tasks in [false, true] {
        let mut script = Script::with_port(UpdateFailureAction::Rollback);
        let before = script.service().spec;
        let mut spec = ServiceSpec { ports: vec![port(9003)], ..(*before).clone() };
        spec.task.get_or_insert_default().force_update = replaces_tasks.into();
        script.change(spec);
        let awaited = script.awaited();
        script.hold(9003, NodeAvailability::Active);
        script.run_agents();
        script.wait(11);
        assert!(rollout::awaits_port_rollback(&script.cluster.store, &awaited));
        script.wait(1);
        assert_eq!(script.service().spec, before);
        script.run_agents();
        script.wait(60);
        let outcome =
            |awaited| rollout::evaluate(&script.cluster.store, awaited, script.cluster.now).0;
        let RolloutOutcome::Failed(reasons) = outcome(&awaited) else {
            panic!("{}", script.line())
        };
        assert!(
            reasons[0].contains("was rolled back: on node node-2, port 9003/tcp"),
            "{reasons:?}"
        );
        let later = script.awaited();
        assert_eq!(outcome(&later), RolloutOutcome::Converged);
    }
}
