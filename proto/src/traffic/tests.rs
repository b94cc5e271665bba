use std::net::Ipv4Addr;

use prost::Message as _;

use super::*;
use crate::api::time::std_duration;
use crate::v1::{AnswerCounts, VersionTraffic};

const OLD: u64 = 1;
const NEW: u64 = 2;
const START: Duration = Duration::ZERO;

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

fn client(number: u32) -> IpAddr {
    Ipv4Addr::from_bits(number).into()
}

fn answer(spec_version: u64, failed: bool) -> Answer {
    Answer { spec_version, failed, request: None, ballot: None }
}

fn report(counter: &TrafficCounter, spec_version: u64, now: Duration) -> VersionTraffic {
    let mut versions = counter.report(now).versions.into_iter();
    versions.find(|version| version.spec_version == spec_version).unwrap()
}

#[test]
fn recent_history_covers_ten_minutes_and_the_total_everything() {
    let mut counter = TrafficCounter::default();
    for minute in 0..30 {
        counter.record(answer(OLD, minute < 20), seconds(minute * 60));
    }
    counter.record(answer(NEW, true), seconds(29 * 60));

    for (minute, answered, failed) in [(29, 11, 1), (30, 10, 0), (39, 1, 0), (40, 0, 0)] {
        let old = report(&counter, OLD, seconds(minute * 60));
        assert_eq!(old.recent, Some(AnswerCounts { answered, failed }), "minute {minute}");
        assert_eq!(old.total, Some(AnswerCounts { answered: 30, failed: 20 }));
    }
}

#[test]
fn last_three_answers_are_reported_newest_first() {
    let mut counter = TrafficCounter::default();
    for (time, failed) in [(1, true), (2, false), (3, false), (4, true)] {
        counter.record(answer(OLD, failed), seconds(time));
    }

    let last = report(&counter, OLD, seconds(1004)).last_answers;
    let last: Vec<_> =
        last.iter().map(|last| (std_duration(&last.age.unwrap()).as_secs(), last.failed)).collect();
    assert_eq!(last, [(1000, true), (1001, false), (1002, false)]);
}

#[test]
fn repeat_is_a_failure_of_a_request_that_another_version_served_last() {
    const PAGE: u64 = 7;
    const SAME_SLOT: u64 = PAGE + 4096;
    let served = (OLD, PAGE, false);
    for (case, before, expected) in [
        ("served by the old version", vec![served], 2),
        ("never requested", vec![(OLD, PAGE + 1, false)], 0),
        ("always failed", vec![(OLD, PAGE, true)], 0),
        ("broke on the old version", vec![served, (OLD, PAGE, true)], 0),
        ("served by the new version too", vec![served, (NEW, PAGE, false)], 0),
        ("displaced", vec![served, (OLD, SAME_SLOT, false)], 0),
        ("not displaced by a failure", vec![served, (OLD, SAME_SLOT, true)], 2),
        ("failed before the trial", vec![served, (NEW, PAGE, true)], 2),
    ] {
        let mut counter = TrafficCounter::default();
        for (version, request, failed) in before {
            counter.record(Answer { request: Some(request), ..answer(version, failed) }, START);
        }

        counter.set_trial(9, START);
        for _ in 0..2 {
            counter.record(Answer { request: Some(PAGE), ..answer(NEW, true) }, START);
        }
        assert_eq!(report(&counter, NEW, START).repeats_failed, expected, "{case}");
    }
}

#[test]
fn client_votes_once_per_trial_and_has_the_same_slot_on_all_nodes() {
    let mut nodes = [TrafficCounter::default(), TrafficCounter::default()];
    for (counter, failed) in nodes.iter_mut().zip([true, false]) {
        assert_eq!(counter.take_ballot(client(1), START), None);
        for _ in 0..3 {
            counter.set_trial(9, START);
            let ballot = counter.take_ballot(client(1), START);
            counter.record(Answer { ballot, ..answer(NEW, failed) }, START);
        }
        assert_eq!(counter.take_ballot(client(1), START), None);
    }

    let [failing, serving] = nodes.each_ref().map(|counter| report(counter, NEW, START));
    assert_eq!((failing.failed_votes.len(), failing.served_votes.len()), (1, 0));
    assert_eq!(serving.served_votes, failing.failed_votes);
}

#[test]
fn new_trial_discards_votes_and_ballots_but_keeps_the_counts() {
    let mut counter = TrafficCounter::default();
    counter.set_trial(9, START);
    let ballot = counter.take_ballot(client(1), START);
    let vote = Answer { ballot, ..answer(NEW, true) };
    counter.record(vote, START);

    counter.set_trial(10, START);
    counter.record(vote, START);
    let new = report(&counter, NEW, START);
    assert_eq!((new.failed_votes.len(), new.total.unwrap().failed), (0, 2));
    assert!(counter.take_ballot(client(1), START).is_some());
}

#[test]
fn trial_ends_when_it_is_closed_or_not_renewed() {
    let mut counter = TrafficCounter::default();
    counter.set_trial(9, START);
    counter.set_trial(9, seconds(20));
    assert_eq!([49, 50].map(|time| counter.report(seconds(time)).trial), [9, 0]);
    assert_eq!(counter.take_ballot(client(1), seconds(50)), None);

    counter.set_trial(9, seconds(60));
    counter.set_trial(0, seconds(61));
    assert!(!counter.has_trial(seconds(61)));
}

#[test]
fn report_stays_small_and_keeps_the_version_that_still_answers() {
    let mut counter = TrafficCounter::default();
    counter.set_trial(9, START);
    for number in 0..50_000_u32 {
        let now = Duration::from_micros(number.into());
        let version = if number % 2 == 0 { OLD } else { NEW + u64::from(number / 1000) };
        let ballot = counter.take_ballot(client(number), now);
        let request = Some(number.into());
        counter.record(Answer { request, ballot, ..answer(version, number % 3 == 0) }, now);
    }

    let all = counter.report(seconds(1));
    assert_eq!(all.versions.len(), MAX_VERSIONS);
    assert!(all.encoded_len() < 10_000, "{}", all.encoded_len());
    assert_eq!(report(&counter, OLD, seconds(1)).total.unwrap().answered, 25_000);
}
