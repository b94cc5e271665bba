//! OOM kills raise an alert that names the task or container, and its limit.

use shoal_proto::v1::{FailingRoute, OomKills, RouteFailure};

use super::outages::web;
use super::*;
use crate::store::Change;

impl Fixture {
    fn kills(&self, count: u32, mebibytes: u64, reached_limit: bool) -> OomKills {
        let last_at = Some(timestamp(self.cluster.now));
        let memory_limit_bytes = mebibytes << 20;
        OomKills { count, last_at, memory_limit_bytes, reached_limit, caused_exit: false }
    }

    fn report_kills(&mut self, kills: OomKills) {
        let mut status = self.cluster.task(1).status.clone();
        status.oom_kills = Some(kills);
        self.cluster.apply(vec![Change::Report { task: TaskId::from_bits(1), status }]);
    }
}

fn running() -> Fixture {
    let mut fixture = Fixture::upgraded();
    fixture.set_task(1, &web(), TaskState::Running, |_| ());
    fixture
}

#[test]
fn kill_of_a_worker_raises_an_alert_for_ten_minutes() {
    for (limit, reached_limit, cause, step) in [
        (32, true, "memory limit 32MiB", "Raise the limit"),
        (0, false, "node out of memory, no limit", "what fills its node"),
        (32, false, "node out of memory, limit 32MiB not reached", "what fills its node"),
    ] {
        let mut fixture = running();
        fixture.report_kills(fixture.kills(1, limit, reached_limit));
        assert_eq!(fixture.after(0), ["oom_kill"]);
        fixture.assert_says(&format!("a process of task web.1 ({cause})"));
        fixture.assert_says(step);

        // Another kill extends the alert without rewriting it.
        let version =
            |fixture: &Fixture| fixture.cluster.store.alerts().next().unwrap().meta.version;
        let raised = version(&fixture);
        fixture.after(300);
        fixture.report_kills(fixture.kills(2, limit, reached_limit));
        assert_eq!(fixture.after(599), ["oom_kill"]);
        assert_eq!(version(&fixture), raised);
        assert_eq!(fixture.after(1), NONE);
    }
}

#[test]
fn advice_of_a_failing_route_names_the_kill() {
    let mut fixture = running();
    fixture.report_kills(fixture.kills(1, 32, true));
    let (mut node, failure) = (node(1), RouteFailure::InvalidResponse.into());
    let route = FailingRoute { host: "a.test".into(), path: "/".into(), failure, recent: true };
    node.status.warnings.get_or_insert_default().failing_routes.push(route);
    fixture.cluster.put(node);
    assert_eq!(fixture.during(90), ["oom_kill", "route_failing"]);

    let mut alerts = fixture.cluster.store.alerts();
    let step = &alerts.find(|alert| alert.condition.name() == "route_failing").unwrap().next_step;
    let expected =
        "The kernel killed a process of task web.1 (memory limit 32MiB). Raise the limit";
    assert!(step.starts_with(expected) && !step.contains("http2"), "{step}");
}

#[test]
fn kill_in_a_standalone_container_is_an_alert_of_its_node() {
    let (mut fixture, mut node) = (Fixture::upgraded(), node(1));
    let kills = fixture.kills(1, 32, true);
    node.status.warnings.get_or_insert_default().oom_kills.insert("cache".to_owned(), kills);
    fixture.cluster.put(node);

    assert_eq!(fixture.after(599), ["oom_kill"]);
    fixture.assert_says("node node-1 had an OOM kill in container cache (memory limit 32MiB)");
    assert_eq!(fixture.after(1), NONE);
}
