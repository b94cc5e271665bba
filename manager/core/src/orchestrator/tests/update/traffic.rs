//! Updates of a routed service, whose answers pass through the real counter of one ingress.

use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::timestamp;
use shoal_proto::traffic::{Answer, TrafficCounter};
use shoal_proto::v1::{
    HttpRoute, RolloutService, RolloutState, StackRollout, StackRolloutState, TaskState,
    TrafficOutcome, TrafficReport, UpdateConfig, UpdateFailureAction, UpdateOrder, UpdateState,
};
use shoal_proto::{NodeId, StackId};

use super::{Script, config, seconds};
use crate::orchestrator::rollout::{RolloutTarget, Tracker};
use crate::orchestrator::tests::WEB;
use crate::orchestrator::{LeaderState, is_safe_to_resume};
use crate::rules::revision;
use crate::rules::traffic::Reports;
use crate::store::{Service, Stack};
use crate::testing::{service, stack};

const STACK: StackId = StackId::from_bits(1);

struct Site {
    script: Script,
    reports: Reports,
    counter: TrafficCounter,
    /// Requests a second, each from another client.
    rate: usize,
    /// The spec versions that fail every request.
    broken: Vec<u64>,
    last_client: u32,
}

impl Site {
    /// Creates a service whose version 1 has served for 20 s, and whose version 2 will fail.
    fn new(replicas: u64, config: UpdateConfig) -> Self {
        let mut script = Script::new(replicas, config);
        let mut spec = (*script.service().spec).clone();
        let (host, path) = ("web.test".to_owned(), "/".to_owned());
        spec.routes = vec![HttpRoute { host, path, port: 80, ..HttpRoute::default() }];
        script.change(spec);

        let mut site = Self {
            script,
            reports: Reports::default(),
            counter: TrafficCounter::default(),
            rate: 12,
            broken: vec![2],
            last_client: 0,
        };
        site.pass(20);
        site
    }

    fn uptime(&self) -> Duration {
        self.script.cluster.now.duration_since(SystemTime::UNIX_EPOCH).unwrap()
    }

    /// Returns the versions of the serving tasks, in the order of their slots.
    fn serving(&self) -> Vec<u64> {
        let tasks = self.script.cluster.store.service_tasks(WEB);
        let mut tasks: Vec<_> = tasks.filter(|task| task.is_live() && task.is_healthy()).collect();
        tasks.sort_by_key(|task| task.slot);
        tasks.iter().map(|task| task.spec_version).collect()
    }

    fn state(&self) -> UpdateState {
        self.script.service().update.state()
    }

    fn is_held(&self) -> bool {
        self.script.service().update.hold.is_some()
    }

    fn outcome(&self) -> Option<TrafficOutcome> {
        self.script.service().update.traffic.map(|traffic| traffic.outcome())
    }

    fn deploy(&mut self, image: &str) {
        self.script.deploy(image);
        self.run_leader();
    }

    fn run_leader(&mut self) {
        let uptime = self.uptime();
        self.script.memory.traffic.collect(&self.reports, uptime);
        self.script.run_agents();
        self.reports.watch(self.script.memory.traffic.subjects());
    }

    /// Serves requests, reports them if the leader asks, and runs the leader, once a second.
    fn pass(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.script.cluster.now += Duration::from_secs(1);
            let now = self.uptime();
            let trial = self.reports.request().trials.get(&WEB.to_string()).copied();
            self.counter.set_trial(trial.unwrap_or(0), now);

            for spec_version in self.serving().into_iter().cycle().take(self.rate) {
                self.last_client += 1;
                let client = IpAddr::V4(Ipv4Addr::from(self.last_client));
                let ballot = self.counter.take_ballot(client, now);
                let failed = self.broken.contains(&spec_version);
                self.counter.record(Answer { spec_version, failed, request: Some(1), ballot }, now);
            }

            let services = [(WEB.to_string(), self.counter.report(now))].into();
            self.reports.record(NodeId::from_bits(1), &TrafficReport { services }, now);
            self.run_leader();
        }
    }

    /// Returns the seconds until the update is no longer in progress.
    fn finish(&mut self) -> u64 {
        for second in 0..400 {
            if !matches!(self.state(), UpdateState::Updating | UpdateState::RollingBack) {
                return second;
            }
            self.pass(1);
        }
        panic!("the update did not end: {}", self.script.line());
    }

    fn resume(&mut self) {
        let old = self.script.service();
        let resumed = self.script.cluster.with(|_, context| revision::resumed(&old, context));
        self.script.cluster.put(resumed);
        self.run_leader();
    }

    /// Makes the service part of a stack, whose rollout begins now and is in `state`.
    fn set_rollout(&mut self, state: StackRolloutState) {
        let rollout = StackRollout {
            state: state.into(),
            started_at: Some(timestamp(self.script.cluster.now)),
            services: vec![RolloutService { name: "web".to_owned(), ..RolloutService::default() }],
            ..StackRollout::default()
        };
        self.script.cluster.put(Stack { rollout: Some(rollout), ..stack(1, "app") });
        self.script.cluster.put(Service { stack: Some(STACK), ..self.script.service() });
    }
}

fn with_action(action: UpdateFailureAction) -> UpdateConfig {
    UpdateConfig { failure_action: action.into(), ..config() }
}

#[test]
fn failures_too_few_for_a_hold_keep_the_update_from_speeding_up() {
    for (broken, serving) in [(vec![], [2, 2, 2, 1]), (vec![2], [2, 2, 1, 1])] {
        let mut site = Site::new(4, UpdateConfig::default());
        site.broken.clear();
        site.deploy("app:2");
        site.pass(3);

        // Each task gets one request a second until the first monitor period ends.
        site.rate = 4;
        site.broken = broken;
        site.pass(2);
        assert!(!site.is_held());
        assert_eq!(site.serving(), serving);
    }
}

#[test]
fn verdict_rolls_back_whatever_the_failure_ratio() {
    for replicas in [1, 3] {
        for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
            let rollback = with_action(UpdateFailureAction::Rollback);
            let update = UpdateConfig { order: order.into(), max_failure_ratio: 1.0, ..rollback };
            let mut site = Site::new(replicas, update);
            site.deploy("app:2");
            site.pass(2);
            assert_eq!(site.outcome(), Some(TrafficOutcome::Suspected));

            let version = site.script.cluster.store.version();
            site.pass(27);
            assert_eq!(site.serving(), [2, 1, 1][..replicas as usize]);
            assert_eq!(site.script.cluster.store.version(), version, "counting writes nothing");

            site.finish();
            let update = site.script.service().update;
            assert_eq!((update.state(), update.hold), (UpdateState::RolledBack, None));
            assert_eq!(site.serving(), vec![1; replicas as usize]);
            let verdict = update.traffic.unwrap();
            assert_eq!((verdict.outcome(), verdict.spec_version), (TrafficOutcome::NeverWorked, 2));
            assert_eq!(update.message, verdict.to_string());
            assert!(site.reports.request().trials.is_empty());
        }
    }
}

#[test]
fn paused_verdict_stays_until_a_resumed_update_passes_a_new_trial() {
    for replicas in [1, 3] {
        let mut site = Site::new(replicas, config());
        site.deploy("app:2");
        site.finish();
        site.pass(30);
        assert_eq!(site.state(), UpdateState::Paused);
        assert_eq!(site.serving(), [2, 1, 1][..replicas as usize]);
        let cluster = &site.script.cluster;
        assert!(!is_safe_to_resume(&cluster.store, &site.script.service(), cluster.now));

        site.resume();
        site.finish();
        assert_eq!(site.state(), UpdateState::Paused);

        site.broken.clear();
        site.resume();
        site.finish();
        assert_eq!(site.state(), UpdateState::Completed);
        assert_eq!(site.outcome(), Some(TrafficOutcome::Cleared));
    }
}

#[test]
fn automatic_rollback_skips_a_version_with_a_verdict() {
    let mut site = Site::new(3, config());
    site.deploy("app:2");
    site.finish();
    site.deploy("app:3");

    let target = revision::rollback_target(&site.script.cluster.store, &site.script.service());
    assert_eq!(target.unwrap().spec_version, 1);
}

#[test]
fn failed_release_does_not_excuse_a_broken_fix() {
    for replicas in [1, 2] {
        // The counters remember recent answers for 11 minutes.
        for paused_seconds in [30, 700] {
            let mut site = Site::new(replicas, config());
            site.broken.push(3);
            site.deploy("app:2");
            site.finish();
            site.pass(paused_seconds);

            site.deploy("app:3");
            site.finish();
            let case = format!("{replicas} replicas, {paused_seconds} s");
            assert_eq!(site.state(), UpdateState::Paused, "{case}");
            let verdict = site.script.service().failed_verdict().unwrap();
            assert_eq!((verdict.spec_version, verdict.old.unwrap().failed), (3, 0), "{case}");
        }
    }
}

#[test]
fn update_without_traffic_or_suspicion_takes_as_long_as_an_unjudged_update() {
    let duration = |action, rate, broken: &[u64]| {
        let mut site = Site::new(3, with_action(action));
        site.rate = rate;
        site.broken = broken.to_vec();
        site.deploy("app:2");
        let seconds = site.finish();
        assert_eq!((site.state(), site.outcome()), (UpdateState::Completed, None));
        seconds
    };

    let unjudged = duration(UpdateFailureAction::Continue, 12, &[2]);
    assert_eq!(unjudged, 15);
    assert_eq!(duration(UpdateFailureAction::Pause, 12, &[]), unjudged);
    assert_eq!(duration(UpdateFailureAction::Pause, 0, &[2]), unjudged);
}

#[test]
fn outage_of_both_versions_ends_with_a_warning() {
    let mut site = Site::new(3, config());
    site.deploy("app:2");
    site.pass(2);
    site.broken.push(1);

    site.finish();
    assert_eq!(site.state(), UpdateState::Completed);
    assert_eq!(site.outcome(), Some(TrafficOutcome::NoVerdict));
}

#[test]
fn new_leader_continues_a_hold() {
    for (replicas, has_traffic) in [(1, true), (3, true), (3, false)] {
        let mut site = Site::new(replicas, config());
        site.deploy("app:2");
        site.pass(25);
        let suspicion = site.script.service().update.traffic.unwrap();

        site.script.memory = LeaderState::default();
        site.reports = Reports::default();
        if !has_traffic {
            site.rate = 0;
            site.counter = TrafficCounter::default();
        }
        site.pass(25);
        assert!(site.is_held());

        site.finish();
        let verdict = site.script.service().update.traffic.unwrap();
        if has_traffic {
            assert_eq!((site.state(), verdict.is_failure()), (UpdateState::Paused, true));
        } else {
            assert_eq!(site.state(), UpdateState::Completed);
            assert_eq!(
                (verdict.outcome(), verdict.new),
                (TrafficOutcome::NoVerdict, suspicion.new)
            );
        }
    }
}

#[test]
fn old_task_that_crashes_during_a_hold_returns_with_the_old_spec() {
    let mut site = Site::new(3, config());
    site.deploy("app:2");
    site.pass(10);
    site.script.fail("web.2", TaskState::Failed);
    site.pass(15);

    assert!(site.is_held());
    assert_eq!(site.serving(), [2, 1, 1]);
}

#[test]
fn opting_out_ends_a_hold() {
    let mut site = Site::new(3, config());
    site.deploy("app:2");
    site.pass(2);
    let mut spec = (*site.script.service().spec).clone();
    spec.update = Some(with_action(UpdateFailureAction::Continue));
    site.script.change(spec);

    assert!(!site.is_held());
    site.finish();
    assert_eq!((site.serving(), site.outcome()), (vec![2; 3], Some(TrafficOutcome::NoVerdict)));
}

#[test]
fn suspicion_reopens_an_update_only_while_its_deploy_waits() {
    for (rollout, expected) in [
        (StackRolloutState::InProgress, UpdateState::Paused),
        (StackRolloutState::Succeeded, UpdateState::Completed),
    ] {
        let mut site = Site::new(1, UpdateConfig { monitor: seconds(0), ..config() });
        site.set_rollout(rollout);
        site.deploy("app:2");
        assert_eq!(site.state(), UpdateState::Completed, "it ends before the first report");

        let target = RolloutTarget {
            service: WEB,
            name: "web".to_owned(),
            spec_version: 2,
            job_iteration: 0,
            since: site.script.cluster.now,
            is_paused: false,
            is_stopped: false,
        };
        let mut tracker = Tracker::new(vec![target], Duration::from_secs(10));
        let result = (0..100).find_map(|_| {
            let cluster = &site.script.cluster;
            let state = tracker.poll(&cluster.store, cluster.now, site.uptime()).state();
            site.pass(1);
            (state != RolloutState::InProgress).then_some(state)
        });

        assert_eq!(site.state(), expected);
        let has_failed = expected == UpdateState::Paused;
        assert_eq!(
            result,
            Some(if has_failed { RolloutState::Failed } else { RolloutState::Done })
        );
    }
}

#[test]
fn trial_waits_while_another_service_of_the_stack_is_down() {
    let mut site = Site::new(1, config());
    site.set_rollout(StackRolloutState::InProgress);
    site.script.cluster.put(Service { stack: Some(STACK), ..service(2, "db", 1) });
    site.deploy("app:2");
    site.pass(20);
    site.script.fail("db.1", TaskState::Failed);

    // Without the restart of the database, the trial would have decided by now.
    site.pass(20);
    assert_eq!(site.outcome(), Some(TrafficOutcome::Suspected));

    site.broken.clear();
    site.finish();
    assert_eq!(site.outcome(), Some(TrafficOutcome::Cleared));
}
