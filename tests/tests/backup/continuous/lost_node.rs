//! The loss of the database's node costs at most 75 seconds of writes.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use shoal_proto::v1::Alert;
use shoal_tests::wal_lab::{Database, Second};
use shoal_tests::{serial_guard, until_within};

use super::{Lab, NEWEST, OLDEST, Setup, assert_intact, ctl, start_pgbench};

pub(super) const MAX_LOSS: Duration = Duration::from_secs(75);
/// Covers the delay of the alert about a node that is down.
const ALERT_TIMEOUT: Duration = Duration::from_secs(300);

/// Waits until shortly before the second upload after `start`, when the loss is largest. By then, a
/// restore that has no log after `start` exceeds [`MAX_LOSS`].
pub(super) fn await_worst_moment(database: Database<'_>, start: Second) {
    let uploaded = database.await_window_end(Second(start.0 + 25));
    Second(uploaded.0 + 55).await_start();
}

/// Returns the arguments of a restore that one of the alerts recommends.
fn recommended_restore(alerts: &[Alert]) -> Option<String> {
    let quoted = alerts.iter().flat_map(|alert| alert.next_step.split('`'));
    let mut commands = quoted.filter_map(|text| text.strip_prefix("ctl "));
    commands.find(|command| command.contains(" restore ")).map(str::to_owned)
}

fn lose_node(setup: Setup) {
    let _turn = serial_guard();
    let Some(mut lab) = Lab::start_prepared(setup, 1, |_| {}) else { return };
    let worker = lab.cluster.workers.pop().unwrap();
    let (database, manager) = (lab.database(), lab.database().agent);
    ctl(manager, 0, "node update --availability pause m1");
    database.deploy("");
    ctl(manager, 0, "node update --availability active m1");
    start_pgbench(database);
    database.await_window();

    await_worst_moment(database, Second::now());
    let commit_time = "extract(epoch from pg_xact_commit_timestamp(xmin))";
    let commits = format!("select {commit_time} from pgbench_history order by 1");
    let acknowledged = database.query(&commits);
    drop(worker);
    let lost_at = SystemTime::now();

    let alerts = || database.status().alerts;
    let alerts = until_within(ALERT_TIMEOUT, "an alert recommends a restore", alerts, |alerts| {
        recommended_restore(alerts).is_some()
    });
    ctl(manager, 0, &recommended_restore(&alerts).unwrap());

    // An upload just before the loss may have commits that the query has not seen.
    let restored = database.query(&commits);
    assert!(acknowledged.starts_with(&restored) || restored.starts_with(&acknowledged));
    assert_intact(database, "app");

    let last_commit = Duration::from_secs_f64(restored.lines().last().unwrap().parse().unwrap());
    let loss = lost_at.duration_since(UNIX_EPOCH + last_commit).unwrap();
    eprintln!("lost the last {loss:.1?} of writes");
    assert!(loss <= MAX_LOSS);
    database.await_window();
}

#[test]
#[ignore = "make acceptance"]
fn alert_restores_all_but_75_seconds_with_13_in_a_directory() {
    lose_node(OLDEST);
}

#[test]
#[ignore = "make acceptance"]
fn alert_restores_all_but_75_seconds_with_18_in_minio() {
    lose_node(NEWEST);
}
