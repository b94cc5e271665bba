//! Tests of the comparison, of single steps of the rule, and of the sums over reports. The error rates
//! of the rule are in `tests/tests/ingress/simulation.rs`.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_proto::api::time::proto_duration;
use shoal_proto::v1::TrafficOutcome::{Cleared, NeverWorked, NoVerdict, Suspected, WorseThanOld};
use shoal_proto::v1::{
    AnswerCounts, AnswerTotals, LastAnswer, ServiceTraffic, TrafficOutcome, TrafficReport,
    TrafficVerdict, UpdateHold, UpdateHoldKind, UpdateStatus, VersionTraffic,
};
use shoal_proto::{NodeId, ServiceId};

use super::comparison::fisher;
use super::{Evidence, Judge, Reports, Subject};
use crate::testing::Lcg;

const WEB: ServiceId = ServiceId::from_bits(1);
const TRIAL: u64 = 7;
const SUBJECT: Subject = Subject {
    spec_version: 2,
    failed_versions: BTreeSet::new(),
    started_at: None,
    has_new_task: true,
    trial: TRIAL,
};

fn totals(failed: u64, requests: u64) -> AnswerTotals {
    AnswerTotals { requests, failed }
}

fn held(kind: UpdateHoldKind) -> UpdateStatus {
    let hold = UpdateHold { kind: kind.into(), ..UpdateHold::default() };
    UpdateStatus { hold: Some(hold), ..UpdateStatus::default() }
}

/// Returns the evidence against a version that has failed its 50 requests.
fn broken() -> Evidence {
    let (new, old) = (totals(50, 50), totals(10, 1000));
    Evidence { new, old, was_old_working: true, trial: TRIAL, ..Evidence::default() }
}

/// Runs the judge once a second, after `prepare`. Returns the first outcome and its second.
fn first_outcome(
    update: &UpdateStatus,
    start_period: u64,
    mut prepare: impl FnMut(&mut Judge, u64) -> Evidence,
) -> Option<(TrafficOutcome, u64)> {
    let mut judge = Judge::new(Duration::from_secs(start_period), Duration::ZERO);
    (0..2000).find_map(|second| {
        let evidence = prepare(&mut judge, second);
        let outcome = judge.step(update, &evidence, Duration::from_secs(second), || TRIAL)?;
        Some((outcome, second))
    })
}

#[test]
fn fisher_test_matches_exact_fractions() {
    for (new, old, expected) in [
        (totals(4, 4), totals(0, 4), 1.0 / 70.0),
        (totals(3, 4), totals(1, 4), 17.0 / 70.0),
        (totals(8, 8), totals(0, 16), 1.0 / 735_471.0),
        (totals(2, 2), totals(10, 998), 66.0 / 499_500.0),
        (totals(5, 5), totals(0, 0), 1.0),
    ] {
        let found: f64 = fisher(new, old);
        assert!((found / expected - 1.0).abs() < 0.001, "{new:?} against {old:?}: {found}");
    }
}

#[test]
fn only_a_gross_and_significant_difference_holds_an_update() {
    for (case, new, old, is_held) in [
        ("no traffic", totals(0, 0), totals(0, 0), false),
        ("a single error", totals(1, 1), totals(0, 100_000), false),
        ("nothing to compare with", totals(50, 50), totals(0, 0), false),
        ("chance", totals(3, 10), totals(100, 1000), false),
        ("significant, but not gross", totals(1900, 10_000), totals(10_000, 100_000), false),
        ("significant, but rare", totals(90, 10_000), totals(0, 100_000), false),
        ("every request", totals(3, 3), totals(10, 1000), true),
        ("one in five", totals(10, 50), totals(100, 10_000), true),
    ] {
        let evidence = Evidence { new, old, ..Evidence::default() };
        let found = first_outcome(&UpdateStatus::default(), 0, |_, _| evidence);
        assert_eq!(found, is_held.then_some((Suspected, 0)), "{case}");
    }
}

#[test]
fn update_is_held_on_suspicion_only_once() {
    let traffic = TrafficVerdict { outcome: Cleared.into(), ..TrafficVerdict::default() };
    let update = UpdateStatus { traffic: Some(traffic), ..UpdateStatus::default() };
    assert_eq!(first_outcome(&update, 0, |_, _| broken()), None);
}

#[test]
fn trial_decides_a_hold() {
    let repeats = Evidence { failed_repeats: 5, ..broken() };
    let votes = Evidence { new_votes: totals(8, 8), old_votes: totals(0, 16), ..broken() };
    let unproven = (NoVerdict, 90);
    for (case, evidence, expected) in [
        ("repeats fail", repeats, (NeverWorked, 30)),
        ("too few repeats", Evidence { failed_repeats: 4, ..repeats }, unproven),
        ("one client was served", Evidence { new: totals(49, 50), ..repeats }, unproven),
        ("the old version failed too", Evidence { was_old_working: false, ..repeats }, unproven),
        ("votes differ", votes, (WorseThanOld, 40)),
        ("too few votes", Evidence { new_votes: totals(4, 4), ..votes }, unproven),
        ("an outage", Evidence { old_votes: totals(15, 16), ..votes }, unproven),
        ("votes of another trial", Evidence { trial: TRIAL + 1, ..votes }, unproven),
        ("silent nodes", Evidence::default(), unproven),
        ("the usual rate", Evidence { new: totals(1, 100), ..broken() }, (Cleared, 90)),
    ] {
        let found = first_outcome(&held(UpdateHoldKind::Suspicion), 0, |_, _| evidence);
        assert_eq!(found, Some(expected), "{case}");

        // Only a failure ends a planned hold.
        let failure = Some(expected).filter(|(_, second)| *second < 90);
        let found = first_outcome(&held(UpdateHoldKind::Approval), 0, |_, _| evidence);
        assert_eq!(found, failure, "{case}, in a canary");
    }
}

#[test]
fn quiet_period_clears_a_suspicion() {
    let warming =
        |_: &mut Judge, second: u64| Evidence { new: totals(second.min(20), second), ..broken() };
    assert_eq!(first_outcome(&held(UpdateHoldKind::Suspicion), 0, warming), Some((Cleared, 35)));
}

#[test]
fn trial_waits_for_the_warm_up_but_not_forever() {
    // The start period, the last second of a disturbance, and the second of the verdict.
    for (start_period, disturbed_until, expected) in
        [(0, 0, 30), (45, 0, 45), (0, 20, 50), (0, u64::MAX, 269)]
    {
        let found =
            first_outcome(&held(UpdateHoldKind::Suspicion), start_period, |judge, second| {
                if second <= disturbed_until {
                    judge.restart_warm_up(Duration::from_secs(second));
                }
                Evidence { failed_repeats: 5, ..broken() }
            });
        assert_eq!(found, Some((NeverWorked, expected)));
    }
}

fn version(spec_version: u64, failed: u64, answered: u64) -> VersionTraffic {
    let counts = Some(AnswerCounts { answered, failed });
    VersionTraffic { spec_version, total: counts, recent: counts, ..VersionTraffic::default() }
}

fn watching(subject: Subject) -> Reports {
    let mut reports = Reports::default();
    reports.watch([(WEB, subject)]);
    reports
}

/// Records a report of `node`, and returns the evidence.
fn record(
    reports: &mut Reports,
    node: u128,
    trial: u64,
    versions: Vec<VersionTraffic>,
) -> Evidence {
    let services = [(WEB.to_string(), ServiceTraffic { trial, versions })].into();
    reports.record(NodeId::from_bits(node), &TrafficReport { services }, Duration::ZERO);
    reports.evidence(WEB, &SUBJECT, Duration::ZERO)
}

#[test]
fn answers_count_once_and_survive_the_restart_of_a_proxy() {
    let mut reports = watching(Subject { has_new_task: false, ..SUBJECT });
    // Version 2 has served in an earlier deploy.
    record(&mut reports, 1, 0, vec![version(1, 1, 100), version(2, 0, 500)]);
    reports.watch([(WEB, SUBJECT)]);

    for _ in 0..2 {
        let found = record(&mut reports, 1, 0, vec![version(1, 1, 110), version(2, 4, 504)]);
        assert_eq!((found.new, found.old), (totals(4, 4), totals(1, 110)));
        assert_eq!(found.old_beside_new, totals(0, 10));
    }

    record(&mut reports, 1, 0, Vec::new());
    assert_eq!(record(&mut reports, 1, 0, vec![version(2, 1, 2)]).new, totals(5, 6));

    // The first report of a node has all that it has counted for an earlier leader.
    let found = record(&mut reports, 2, 0, vec![version(1, 0, 50), version(2, 3, 3)]);
    assert_eq!((found.new, found.old_beside_new), (totals(8, 9), totals(0, 10)));
}

#[test]
fn client_votes_once_across_nodes_and_only_in_the_open_trial() {
    let failing =
        |failed_votes| VersionTraffic { failed_votes, repeats_failed: 2, ..version(2, 9, 9) };
    let serving = VersionTraffic { served_votes: vec![2, 3], ..version(1, 0, 9) };
    let mut reports = watching(SUBJECT);

    record(&mut reports, 1, TRIAL, vec![failing(vec![1, 2])]);
    record(&mut reports, 2, TRIAL, vec![serving, failing(vec![1, 4096, u32::MAX])]);
    let found = record(&mut reports, 3, TRIAL + 1, vec![failing(vec![5])]);
    assert_eq!((found.new_votes, found.old_votes), (totals(2, 2), totals(0, 1)));
    assert_eq!(found.failed_repeats, 4);

    reports.watch([(WEB, Subject { trial: TRIAL + 2, ..SUBJECT })]);
    let found = record(&mut reports, 1, TRIAL, vec![failing(vec![1, 2])]);
    assert_eq!((found.new_votes, found.failed_repeats), (totals(0, 0), 0));
    assert_eq!(found.new, totals(27, 27));
}

#[test]
fn last_answers_of_all_nodes_show_whether_the_old_version_worked() {
    let with_last = |answers: &[(u64, bool)]| {
        let answer = |&(age, failed): &(u64, bool)| LastAnswer {
            age: Some(proto_duration(Duration::from_secs(age))),
            failed,
        };
        vec![VersionTraffic {
            last_answers: answers.iter().map(answer).collect(),
            ..version(1, 0, 9)
        }]
    };
    let mut reports = watching(SUBJECT);

    let served = with_last(&[(5, false), (6, false), (7, false)]);
    assert!(record(&mut reports, 1, 0, served).was_old_working);
    assert!(record(&mut reports, 2, 0, with_last(&[(1, true), (8, true)])).was_old_working);
    assert!(!record(&mut reports, 3, 0, with_last(&[(2, true)])).was_old_working);
}

#[test]
fn reports_about_other_updates_are_dropped() {
    let mut reports = Reports::default();
    assert_eq!(record(&mut reports, 1, 0, vec![version(2, 9, 9)]), Evidence::default());
    assert!(reports.request().trials.is_empty());

    reports.watch([(WEB, SUBJECT)]);
    record(&mut reports, 1, 0, vec![version(2, 9, 9)]);
    assert_eq!(reports.request().trials, [(WEB.to_string(), TRIAL)].into());

    let next = Subject { spec_version: 3, ..SUBJECT };
    assert_eq!(reports.evidence(WEB, &next, Duration::ZERO), Evidence::default());
    reports.watch([(WEB, next.clone())]);
    assert_eq!(reports.evidence(WEB, &next, Duration::ZERO).new, totals(0, 0));
}

#[test]
fn absurd_reports_keep_the_counts_consistent() {
    let mut random = Lcg(1);
    let mut number = || [0, 1, 2, 5000, u64::MAX / 2, u64::MAX][random.below(6) as usize];
    for _ in 0..50 {
        let mut reports = watching(SUBJECT);
        let mut judge = Judge::new(Duration::ZERO, Duration::ZERO);
        for step in 0..10 {
            let versions = (0..20).map(|_| VersionTraffic {
                repeats_failed: number(),
                failed_votes: vec![number() as u32; 3],
                ..version(number(), number(), number())
            });
            let found = record(&mut reports, u128::from(step % 3 + 1), TRIAL, versions.collect());

            for counts in [found.new, found.old, found.old_beside_new, found.new_votes] {
                assert!(counts.failed <= counts.requests, "{found:?}");
            }
            assert!(found.new_votes.requests + found.old_votes.requests <= 3, "{found:?}");
            let uptime = Duration::from_secs(step * 10);
            let outcome = judge.step(&held(UpdateHoldKind::Canary), &found, uptime, || TRIAL);
            assert_ne!(outcome, Some(WorseThanOld), "three votes decide nothing");
        }
    }
}
