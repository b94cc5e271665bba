//! Alerts about stalled, crashing and paused managers, which report these states as findings.

use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::v1::{ClusterState, Finding, HostCheck};

use super::*;
use crate::rules::host_features::status_notes;

/// Returns a cluster whose protocol version has host alerts.
fn fixture() -> Fixture {
    let mut fixture = Fixture::new();
    let state = ClusterState { protocol: PROTOCOL_VERSION, ..ClusterState::default() };
    fixture.cluster.put(crate::store::Cluster { meta: Default::default(), state });
    fixture
}

fn report(fixture: &mut Fixture, findings: impl IntoIterator<Item = Finding>) {
    let mut node = node(1);
    node.raft_id = Some(NonZeroU64::MIN);
    node.status.warnings.get_or_insert_default().findings.extend(findings);
    fixture.cluster.put(node);
}

#[test]
fn only_errors_of_the_agent_skip_the_grace_period() {
    for (finding, at_once, later) in [
        (HostCheck::Agent.error("crashes", "fix"), &["host_error"][..], "host_error"),
        (HostCheck::Agent.warning("paused", "fix"), &[], "host_warning"),
        (HostCheck::Firewall.error("blocks", "fix"), &[], "host_error"),
    ] {
        let mut fixture = fixture();
        report(&mut fixture, Some(finding));
        assert_eq!(fixture.after(0), at_once);
        assert_eq!(fixture.after(10), [later]);

        report(&mut fixture, None);
        assert_eq!(fixture.after(1), NONE);
        assert_eq!(fixture.deliver(), [false, true]);
    }
}

#[test]
fn host_error_is_announced_once_its_notification_is_delivered() {
    let mut fixture = fixture();
    let is_announced = |fixture: &Fixture| has_announced_error(&fixture.cluster.store, node(1).id);
    report(&mut fixture, Some(HostCheck::Agent.error("crashes", "fix")));
    assert!(!is_announced(&fixture));

    fixture.after(0);
    assert!(!is_announced(&fixture));

    fixture.deliver();
    assert!(is_announced(&fixture));
}

#[test]
fn active_host_alert_does_not_hide_a_problem_of_the_manager() {
    for added in [HostCheck::Agent.error("stalled", ""), HostCheck::Agent.warning("paused", "")] {
        let mut fixture = fixture();
        let standing = ["a", "b", "c"]
            .map(|name| Finding { severity: added.severity, ..HostCheck::Disk.error(name, "") });
        report(&mut fixture, standing.clone());
        fixture.after(0);
        fixture.after(10);
        assert_eq!(fixture.deliver(), [false]);

        report(&mut fixture, standing.iter().chain([&added]).cloned());
        assert!(!has_announced_error(&fixture.cluster.store, node(1).id));
        fixture.after(1);
        assert!(fixture.cluster.store.alerts().all(|alert| alert.summary.contains(&added.problem)));
        assert_eq!(fixture.deliver(), [false]);

        report(&mut fixture, standing);
        fixture.after(1);
        assert!(fixture.deliver().is_empty());
    }
}

#[test]
fn problem_of_the_agent_is_a_note_until_its_alert_is_raised() {
    let mut fixture = fixture();
    report(&mut fixture, Some(HostCheck::Agent.warning("paused", "fix")));
    fixture.after(0);
    assert!(status_notes(&fixture.cluster.store)[0].contains("paused"));

    fixture.after(10);
    assert_eq!(status_notes(&fixture.cluster.store), NONE);
}

#[test]
fn evaluation_of_nodes_neither_raises_nor_resolves_other_alerts() {
    let mut fixture = fixture();
    let mut web = service(1, "web", 1);
    web.update.set_state(UpdateState::Paused);
    fixture.cluster.put(web.clone());
    fixture.evaluator = Evaluator::for_nodes();
    assert_eq!(fixture.after(1), NONE);

    fixture.evaluator = Evaluator::default();
    assert_eq!(fixture.after(1), ["deploy_failed"]);

    web.update.set_state(UpdateState::Completed);
    fixture.cluster.put(web);
    fixture.evaluator = Evaluator::for_nodes();
    assert_eq!(fixture.after(1), ["deploy_failed"]);

    fixture.set_node(1, NodeState::Down);
    assert!(fixture.after(1).contains(&"node_down".to_owned()));
}
