//! A seeded model of visitors and of a rolling update, which drives the real counters of three
//! ingress nodes and the leader's real rule.
//!
//! Visits arrive at random and have 5 requests. Half of the baseline errors belong to clients whose
//! requests all fail, and 10% of the requests repeat a popular request. The update is stop-first,
//! at one of the two default paces. Each new task is monitored for 5 s.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, SystemTime};

use shoal_core::clock_random::Context;
use shoal_core::rules::traffic::{Judge, Reports, Subject, is_doubtful, with_outcome};
use shoal_proto::traffic::{Answer, TrafficCounter};
use shoal_proto::v1::{TrafficReport, UpdateStatus};
use shoal_proto::{NodeId, ServiceId};

use crate::sim::Rng;

const SERVICE: ServiceId = ServiceId::from_bits(1);
const OLD_VERSION: u64 = 1;
const NEW_VERSION: u64 = 2;
const NODES: usize = 3;

const VISIT_REQUESTS: u32 = 5;
/// Mean time between the requests of a visit.
const THINK_SECONDS: f64 = 2.0;
const REPEAT_SHARE: f64 = 0.1;
const POPULAR_REQUESTS: u64 = 10;
/// Requests a second of an outsider, and the hash of the request that always fails.
const HAMMER_RATE: f64 = 10.0;
const HAMMERED_REQUEST: u64 = POPULAR_REQUESTS;

/// Time for which the old version serves before the update.
const HISTORY_SECONDS: f64 = 600.0;
/// Shortens the history of busy sites, whose baseline is known well enough by then.
const MAX_HISTORY_REQUESTS: f64 = 12_000.0;
const MONITOR_PERIOD: Duration = Duration::from_secs(5);
const WARM_UP: Duration = Duration::from_secs(20);
/// The leader and each node act once a second, at different ticks.
const TICKS_PER_SECOND: u64 = 10;

/// The behavior of the new version in a simulated deploy.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Release {
    /// The new version is as good as the old version.
    Good,
    /// The new version fails this share of the requests that the old version would serve.
    Failing(f64),
    /// Each new task fails all requests of its first 20 s.
    WarmingUp,
    /// The release is good. Around its start, an outsider begins to request a failing URL from this
    /// many addresses.
    Hammered(u64),
}

/// How fast the update replaces the tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pace {
    /// A slot has no task for 3 s, and one task is monitored at a time.
    Monitored,
    /// A slot has no task for 1 s. The tasks have a health check, so two are monitored at a time
    /// after the first, unless their answers are doubtful.
    HealthChecked,
}

impl Pace {
    /// Returns the time for which a slot has no task.
    fn gap(self) -> Duration {
        match self {
            Self::Monitored => Duration::from_secs(3),
            Self::HealthChecked => Duration::from_secs(1),
        }
    }
}

/// A site and its release.
#[derive(Debug, Clone, Copy)]
pub struct Scenario {
    pub release: Release,
    /// Requests a second, without those of an outsider.
    pub rate: f64,
    /// Share of the requests that fail on every version.
    pub baseline: f64,
    pub replicas: usize,
    pub pace: Pace,
}

/// The result of one deploy.
#[derive(Debug, Clone, Copy)]
pub struct Deploy {
    pub was_held: bool,
    pub has_failed: bool,
    /// Time from the first new task to the verdict, or to the end of the update.
    pub duration: Duration,
}

impl Scenario {
    /// Returns the [`Deploy::duration`] of an update that nothing judges.
    #[must_use]
    pub fn unjudged_duration(&self) -> Duration {
        Self { release: Release::Good, rate: 0.0, ..*self }.deploy(0).duration
    }

    /// Simulates one deploy.
    #[must_use]
    pub fn deploy(self, seed: u64) -> Deploy {
        let mut rng = Rng::new(seed);
        let history = HISTORY_SECONDS.min(MAX_HISTORY_REQUESTS / self.rate);
        let start = Duration::from_secs(history as u64);
        let visitors = Visitors::new(&self, start, &mut rng);
        let nodes = std::array::from_fn(|_| Node {
            counter: TrafficCounter::default(),
            turn: 0,
            report_tick: rng.below(TICKS_PER_SECOND),
        });
        let site = Site { scenario: self, rng, visitors, nodes, slots: vec![None; self.replicas] };
        site.update(start)
    }
}

/// The next request of a visitor or of the outsider.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Request {
    at: Duration,
    client: u32,
    kind: ClientKind,
    /// Number of later requests in the visit.
    remaining: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ClientKind {
    Ordinary,
    /// All requests of the client fail, as with a corrupt session.
    Broken,
    Outsider,
}

/// The source of all requests, in the order of their times.
struct Visitors {
    queue: BinaryHeap<Reverse<Request>>,
}

impl Visitors {
    fn new(scenario: &Scenario, update_start: Duration, rng: &mut Rng) -> Self {
        let mut visitors = Self { queue: BinaryHeap::new() };
        if scenario.rate > 0.0 {
            visitors.add_visit(scenario, Duration::ZERO, rng);
        }
        if let Release::Hammered(_) = scenario.release {
            let at = update_start - Duration::from_secs(10) + Duration::from_secs(rng.below(20));
            let request = Request { at, client: 0, kind: ClientKind::Outsider, remaining: 0 };
            visitors.queue.push(Reverse(request));
        }
        visitors
    }

    fn add_visit(&mut self, scenario: &Scenario, after: Duration, rng: &mut Rng) {
        let at = after + delay(f64::from(VISIT_REQUESTS) / scenario.rate, rng);
        let is_broken = happens(scenario.baseline / 2.0, rng);
        let kind = if is_broken { ClientKind::Broken } else { ClientKind::Ordinary };
        let request =
            Request { at, client: rng.next() as u32, kind, remaining: VISIT_REQUESTS - 1 };
        self.queue.push(Reverse(request));
    }

    /// Returns the next request before `until`, and schedules the requests that follow from it.
    fn pop(&mut self, scenario: &Scenario, until: Duration, rng: &mut Rng) -> Option<Request> {
        self.queue.peek().filter(|Reverse(next)| next.at < until)?;
        let Reverse(request) = self.queue.pop()?;

        if let (ClientKind::Outsider, Release::Hammered(addresses)) =
            (request.kind, scenario.release)
        {
            let at = request.at + delay(1.0 / HAMMER_RATE, rng);
            self.queue.push(Reverse(Request {
                at,
                client: rng.below(addresses) as u32,
                ..request
            }));
        }
        if request.remaining == VISIT_REQUESTS - 1 {
            self.add_visit(scenario, request.at, rng);
        }
        if request.remaining > 0 {
            let at = request.at + delay(THINK_SECONDS, rng);
            self.queue.push(Reverse(Request { at, remaining: request.remaining - 1, ..request }));
        }
        Some(request)
    }
}

/// The ingress of one node.
struct Node {
    counter: TrafficCounter,
    /// Position of the round robin.
    turn: usize,
    report_tick: u64,
}

struct Site {
    scenario: Scenario,
    rng: Rng,
    visitors: Visitors,
    nodes: [Node; NODES],
    /// When the new task of each slot begins to serve, once its old task has stopped.
    slots: Vec<Option<Duration>>,
}

impl Site {
    /// Runs the update from `start` to its end.
    fn update(mut self, start: Duration) -> Deploy {
        let mut leader = Leader::new(start);
        let mut tick = 0;
        loop {
            let now = start + Duration::from_millis(tick * 1000 / TICKS_PER_SECOND);
            self.serve_until(now);
            self.report(tick % TICKS_PER_SECOND, now, &mut leader.reports);

            if tick % TICKS_PER_SECOND == 0 {
                leader.judge(self.slots.contains(&Some(now)), now, &mut self.rng);
                for node in &mut self.nodes {
                    node.counter.set_trial(leader.subject.trial, now);
                }

                let verdict = leader.update.traffic;
                let has_failed = verdict.is_some_and(|verdict| verdict.is_failure());
                let is_complete =
                    leader.update.hold.is_none() && self.advance_slots(leader.has_doubt, now);
                if has_failed || is_complete {
                    let duration = now - start - self.scenario.pace.gap();
                    return Deploy { was_held: verdict.is_some(), has_failed, duration };
                }
            }
            tick += 1;
        }
    }

    /// Stops the next old task if the pace allows it. Returns whether the update is complete.
    fn advance_slots(&mut self, has_doubt: bool, now: Duration) -> bool {
        let started = || self.slots.iter().flatten();
        let monitored = started().filter(|since| now < **since + MONITOR_PERIOD).count();
        let is_proven = monitored < started().count();
        let are_all_healthy = started().all(|since| *since <= now);

        let pace = self.scenario.pace;
        let trusts_health = pace == Pace::HealthChecked && is_proven && !has_doubt;
        if monitored > usize::from(trusts_health && are_all_healthy) {
            return false;
        }
        match self.slots.iter_mut().find(|slot| slot.is_none()) {
            Some(slot) => *slot = Some(now + pace.gap()),
            None => return monitored == 0,
        }
        false
    }

    fn report(&self, tick: u64, now: Duration, reports: &mut Reports) {
        for (number, node) in (1..).zip(&self.nodes) {
            if node.report_tick == tick {
                let services = [(SERVICE.to_string(), node.counter.report(now))].into();
                reports.record(NodeId::from_bits(number), &TrafficReport { services }, now);
            }
        }
    }

    fn serve_until(&mut self, until: Duration) {
        while let Some(request) = self.visitors.pop(&self.scenario, until, &mut self.rng) {
            self.serve(request);
        }
    }

    fn serve(&mut self, request: Request) {
        let now = request.at;
        let mut serving = self.slots.iter().filter(|slot| slot.is_none_or(|since| since <= now));
        let tasks = serving.clone().count();
        // The ingress does not count the requests that it cannot forward.
        if tasks == 0 {
            return;
        }

        let node = &mut self.nodes[request.client as usize % NODES];
        let ballot = node.counter.take_ballot(IpAddr::V4(Ipv4Addr::from(request.client)), now);
        let task = if ballot.is_some() {
            self.rng.below(tasks as u64) as usize
        } else {
            node.turn += 1;
            node.turn % tasks
        };
        let new_since = *serving.nth(task).unwrap();

        let fails_anywhere = request.kind != ClientKind::Ordinary
            || happens(self.scenario.baseline / 2.0, &mut self.rng);
        let fails_on_task = match (new_since, self.scenario.release) {
            (Some(_), Release::Failing(share)) => happens(share, &mut self.rng),
            (Some(since), Release::WarmingUp) => now < since + WARM_UP,
            _ => false,
        };
        let hash = match request.kind {
            ClientKind::Outsider => HAMMERED_REQUEST,
            _ if happens(REPEAT_SHARE, &mut self.rng) => self.rng.below(POPULAR_REQUESTS),
            _ => self.rng.next(),
        };

        let spec_version = if new_since.is_some() { NEW_VERSION } else { OLD_VERSION };
        let failed = fails_anywhere || fails_on_task;
        node.counter.record(Answer { spec_version, failed, request: Some(hash), ballot }, now);
    }
}

/// The leader's state for the update.
struct Leader {
    reports: Reports,
    subject: Subject,
    judge: Judge,
    update: UpdateStatus,
    has_doubt: bool,
}

impl Leader {
    fn new(now: Duration) -> Self {
        Self {
            reports: Reports::default(),
            subject: Subject { spec_version: NEW_VERSION, ..Subject::default() },
            judge: Judge::new(Duration::ZERO, now),
            update: UpdateStatus::default(),
            has_doubt: false,
        }
    }

    /// Takes one step of the rule. `has_task_started` says whether a new task begins to serve now.
    fn judge(&mut self, has_task_started: bool, now: Duration, rng: &mut Rng) {
        if has_task_started {
            self.subject.has_new_task = true;
            self.judge.restart_warm_up(now);
        }

        let evidence = self.reports.evidence(SERVICE, &self.subject, now);
        self.has_doubt = is_doubtful(&evidence);
        if let Some(outcome) = self.judge.step(&self.update, &evidence, now, || rng.next()) {
            let context = Context { now: SystemTime::UNIX_EPOCH + now, random: &mut || 0 };
            self.update = with_outcome(&self.update, NEW_VERSION, outcome, &evidence, &context);
        }

        self.subject.trial = self.judge.trial();
        self.reports.watch([(SERVICE, self.subject.clone())]);
    }
}

/// Returns a number from 0 up to, but not including, 1.
fn fraction(rng: &mut Rng) -> f64 {
    (rng.next() >> 11) as f64 / (1_u64 << 53) as f64
}

fn happens(probability: f64, rng: &mut Rng) -> bool {
    fraction(rng) < probability
}

/// Returns an exponentially distributed delay.
fn delay(mean_seconds: f64, rng: &mut Rng) -> Duration {
    let seconds = -mean_seconds * (1.0 - fraction(rng)).ln();
    Duration::from_micros((seconds * 1e6) as u64)
}
