//! Measures how often the leader's verdict is right, in the model of [`shoal_tests::traffic_model`].
//!
//! `make sim` runs over 10,000 deploys for each kind of good release, prints the figures and checks
//! the exact targets. Otherwise a sample runs, which may miss a target by three standard deviations.

#![allow(clippy::print_stdout)]

use std::time::Duration;

use shoal_tests::traffic_model::{Deploy, Pace, Release, Scenario};

/// Requests a second at which good releases are deployed.
const RATES: [f64; 4] = [0.2, 2.0, 20.0, 200.0];
/// Numbers of replicas, and the pace of their update. The paces differ from three replicas on.
const UPDATES: [(usize, Pace); 3] =
    [(1, Pace::Monitored), (3, Pace::Monitored), (3, Pace::HealthChecked)];
const USUAL_BASELINE: f64 = 0.01;
/// The factor by which a sample is smaller than the full run.
const SAMPLE_DIVISOR: u64 = 200;

#[test]
fn release_that_fails_every_request_is_caught_in_time() {
    for (rate, seconds, missed_share) in [(2.0, 90, 0.1), (20.0, 45, 0.01)] {
        for (replicas, pace) in UPDATES {
            let release = Release::Failing(1.0);
            let scenario = Scenario { release, rate, baseline: USUAL_BASELINE, replicas, pace };
            let limit = Duration::from_secs(seconds);
            let is_missed = |deploy: &Deploy| !deploy.has_failed || deploy.duration > limit;
            let what = format!("{} not caught within {seconds} s", describe(scenario));
            assert_rare(&deploys(scenario), is_missed, missed_share, &what);
        }
    }
}

/// One replica has no old task to compare with, so it can only get a warning.
#[test]
fn release_that_fails_one_request_in_five_is_caught() {
    let release = Release::Failing(0.2);
    for pace in [Pace::Monitored, Pace::HealthChecked] {
        let scenario =
            Scenario { release, rate: 20.0, baseline: USUAL_BASELINE, replicas: 3, pace };
        let what = format!("{} not caught", describe(scenario));
        assert_rare(&deploys(scenario), |deploy| !deploy.has_failed, 0.05, &what);
    }
}

#[test]
fn good_release_passes_and_is_rarely_held() {
    let mut all = Vec::new();
    for scenario in
        [USUAL_BASELINE, 0.1].into_iter().flat_map(|baseline| sites(Release::Good, baseline))
    {
        let deploys = deploys(scenario);
        let what = format!("{} held", describe(scenario));
        assert_rare(&deploys, |deploy| deploy.was_held, 0.03, &what);

        let unjudged = scenario.unjudged_duration();
        let what = format!("{} slowed", describe(scenario));
        assert_rare(&deploys, |deploy| deploy.duration > unjudged, 0.15, &what);
        all.extend(deploys);
    }
    assert_passes(&all, "good releases");
}

#[test]
fn release_with_a_warm_up_passes() {
    let all: Vec<_> = sites(Release::WarmingUp, USUAL_BASELINE).flat_map(deploys).collect();
    assert!(all.iter().any(|deploy| deploy.was_held), "no warm-up has tested a hold");
    assert_passes(&all, "releases with a warm-up");
}

#[test]
fn outsider_with_one_address_fails_no_release() {
    assert_hammered_release_passes(1);
}

#[test]
fn outsider_with_many_addresses_fails_no_release() {
    assert_hammered_release_passes(1000);
}

#[test]
fn release_without_traffic_or_errors_takes_no_longer() {
    let release = Release::Failing(1.0);
    let silent = UPDATES.map(|(replicas, pace)| Scenario {
        release,
        rate: 0.0,
        baseline: 0.0,
        replicas,
        pace,
    });
    let seconds = silent.map(|scenario| scenario.unjudged_duration().as_secs());
    assert_eq!(seconds, [5, 21, 12]);

    for scenario in sites(Release::Good, 0.0).chain(silent) {
        for deploy in deploys(scenario) {
            assert!(!deploy.was_held, "{scenario:?}");
            assert_eq!(deploy.duration, scenario.unjudged_duration(), "{scenario:?}");
        }
    }
}

fn assert_hammered_release_passes(addresses: u64) {
    let sites = sites(Release::Hammered(addresses), USUAL_BASELINE);
    let all: Vec<_> = sites.flat_map(deploys).collect();
    assert!(all.iter().any(|deploy| deploy.was_held), "no outsider has tested a hold");
    assert_passes(&all, &format!("releases hammered from {addresses} addresses"));
}

fn is_full_run() -> bool {
    std::env::var_os("SHOAL_SEEDS").is_some()
}

/// Returns the scenarios of `release` at every rate, number of replicas and pace.
fn sites(release: Release, baseline: f64) -> impl Iterator<Item = Scenario> {
    RATES.into_iter().flat_map(move |rate| {
        UPDATES.map(|(replicas, pace)| Scenario { release, rate, baseline, replicas, pace })
    })
}

fn describe(scenario: Scenario) -> String {
    let Scenario { release, rate, baseline, replicas, pace } = scenario;
    let release = format!("{release:?}");
    let baseline = baseline * 100.0;
    format!("{release:<14} {rate:>3}/s, baseline {baseline:>2}%, replicas {replicas}, {pace:?}:")
}

/// Runs the deploys of a scenario, fewer at high rates, and prints a row of the table.
fn deploys(scenario: Scenario) -> Vec<Deploy> {
    let full: u64 = match scenario.rate {
        ..=2.0 => 5000,
        ..=20.0 => 2000,
        _ => 400,
    };
    let runs = if is_full_run() { full } else { full / SAMPLE_DIVISOR };
    let mut deploys: Vec<_> = (0..runs).map(|seed| scenario.deploy(seed)).collect();

    deploys.sort_by_key(|deploy| deploy.duration);
    let held = deploys.iter().filter(|deploy| deploy.was_held).count();
    let failed = deploys.iter().filter(|deploy| deploy.has_failed).count();
    println!(
        "{} {runs:>4} deploys, {held:>4} held, {failed:>4} failed, median {:?}",
        describe(scenario),
        deploys[deploys.len() / 2].duration
    );
    deploys
}

#[track_caller]
fn assert_passes(deploys: &[Deploy], what: &str) {
    assert!(!is_full_run() || deploys.len() > 10_000, "too few {what}");
    assert_rare(deploys, |deploy| deploy.has_failed, 0.0001, &format!("{what} failed"));
}

/// Asserts that `is_counted` holds for less than `max_share` of `deploys`.
#[track_caller]
fn assert_rare(
    deploys: &[Deploy],
    is_counted: impl Fn(&Deploy) -> bool,
    max_share: f64,
    what: &str,
) {
    let count = deploys.iter().filter(|deploy| is_counted(deploy)).count();
    let target = max_share * deploys.len() as f64;
    let tolerance = if is_full_run() { 0.0 } else { 3.0 * target.sqrt() };

    let result = format!("{what}: {count} of {}, target {}%", deploys.len(), max_share * 100.0);
    println!("{result}");
    assert!((count as f64) < target + tolerance, "{result}");
}
