//! When certificates are ordered, given what the CA says.

use super::*;
use crate::ingress::certificates::renewal_info::follow;

fn routed() -> Cluster {
    let mut cluster = cluster();
    deploy(&mut cluster, stack("shop", &[("web", "x.org", "/")]));
    cluster
}

#[test]
fn renewal_moves_into_the_suggested_window() {
    // The certificate lasts from hour 0 to hour 90, and the check happens at hour 10.
    for (chain, window, expected) in [
        ("current", 70..72, 70..=72),
        ("current", 20..22, 20..=22),
        ("current", 1..2, 10..=10),
        ("current", 89..900, 89..=90),
        ("current", 95..99, 60..=60),
        ("current", 30..30, 60..=60),
        ("replaced", 1..2, 60..=60),
    ] {
        let cluster = &mut routed();
        let start = cluster.now;
        let at = |hours: u32| start + HOUR * hours;
        let pem = KeyPairPem { chain: "current".to_owned(), key: String::new() };
        let issuer = String::new();
        finish(
            cluster,
            &Ok(IssuedCertificate { pem, issuer, not_after: at(90), dns_provider: None }),
        );

        cluster.now = at(10);
        let times = at(window.start)..at(window.end);
        cluster.commit(|store, now, changes| follow(store, ("x.org", chain), &times, now, changes));
        let next = plan(cluster).wake_at.unwrap_or(cluster.now);
        assert!((at(*expected.start())..=at(*expected.end())).contains(&next), "{window:?}");

        let ((), repeated) = cluster
            .propose(|store, now, changes| follow(store, ("x.org", chain), &times, now, changes));
        assert!(repeated.is_empty(), "{window:?}");
    }
}

#[test]
fn next_attempt_follows_retry_after() {
    for (retry_after, expected) in [(0, 2), (60, 60), (12_120, 12_120), (u64::MAX, 604_800)] {
        let cluster = &mut routed();
        let retry_after = Duration::from_secs(retry_after);
        finish(cluster, &Err(Failure { retry_after, ..Failure::default() }));
        assert_eq!(plan(cluster).wake_at, Some(cluster.now + Duration::from_secs(expected)));
    }
}

#[test]
fn fewer_than_five_validations_fail_in_an_hour() {
    for rejections in [1, 2] {
        let cluster = &mut routed();
        let end = cluster.now + HOUR;
        let mut failed = 0;
        while cluster.now < end {
            finish(cluster, &Err(Failure { rejections, ..Failure::default() }));
            failed += rejections;
            cluster.now = plan(cluster).wake_at.unwrap();
        }
        assert_eq!(failed, 4, "{rejections} per attempt");
    }
}
