//! An outage of the destination that outlasts the spool costs a gap in the window, and nothing else.

use std::time::Duration;

use shoal_proto::v1::{AlertCondition, RestoreWindow, RestoreWindowState};
use shoal_tests::wal_lab::{Database, Second, Storage, WINDOW_TIMEOUT, intervals};
use shoal_tests::{Agent, serial_guard, until, until_within};

use super::{
    Lab, NEWEST, OLDEST, Setup, assert_clone_is_exact, pgbench_clients, processes, start_pgbench,
    stop_pgbench,
};

const RECORD_MEGABYTES: u32 = 8;
/// 5% of the disk of 2 GiB, and the record that crosses that limit.
const MAX_SPOOL_MEGABYTES: u32 = 2048 / 20 + RECORD_MEGABYTES;
/// `wal_keep_size`, which is 128 MiB in Bitnami's image, and four segments between checkpoints.
const MAX_WAL_MEGABYTES: u32 = 128 + 64;
/// Covers the lag of five minutes that raises an alert.
const LAG_TIMEOUT: Duration = Duration::from_secs(420);

/// Writes 400 MiB of log, slowly enough for the node to read it while the spool has room.
fn overflow_spool(database: Database<'_>) {
    let filler = format!("repeat('x', {RECORD_MEGABYTES} << 20)");
    let (mut spool, mut wal) = (0, 0);
    for _ in 0..50 {
        database.query(&format!("select pg_logical_emit_message(true, 'filler', {filler})"));
        database.query("checkpoint");
        spool = spool.max(database.spool_megabytes());
        wal = wal.max(database.wal_megabytes());
        _ = Second::await_next();
    }

    eprintln!("the spool has reached {spool} MiB, and pg_wal {wal} MiB");
    assert!((MAX_SPOOL_MEGABYTES / 2..=MAX_SPOOL_MEGABYTES).contains(&spool));
    assert!(wal <= MAX_WAL_MEGABYTES);
}

fn outlast_spool(setup: Setup) {
    let _turn = serial_guard();
    let Some(lab) = Lab::start_prepared(setup, 0, Agent::format_large_data) else { return };
    let database = lab.database();
    database.deploy("-c max_wal_size=64MB -c min_wal_size=32MB");
    start_pgbench(database);
    database.await_window();
    let before = processes(database);

    let spooled = lab.destination.during_outage(lab.switch(), || {
        let spooled = Second(Second::now().0 + 2);
        spooled.await_start();
        overflow_spool(database);
        // The alert takes five minutes, and does not depend on the kind of destination.
        if setup.1 == Storage::Directory {
            let alert = || database.alert(AlertCondition::BackupLogBehind);
            until_within(LAG_TIMEOUT, "the lag raises an alert", alert, Option::is_some);
            assert_eq!(database.window().state(), RestoreWindowState::Behind);
        }
        spooled
    });

    let has_gap = |window: &RestoreWindow| window.intervals.len() == 2;
    let window =
        until_within(WINDOW_TIMEOUT, "the window has two intervals", || database.window(), has_gap);
    let alert = || database.alert(AlertCondition::BackupLogGap);
    until("the gap raises an alert", alert, Option::is_some);
    let after_gap = Second::await_next();
    assert_eq!(pgbench_clients(database), "2");
    stop_pgbench(database);

    let [(_, gap_start), (gap_end, _)] = intervals(&window)[..] else { unreachable!() };
    for time in [Second(gap_start.0 + 1), Second(gap_end.0 - 1)] {
        let refused = database.try_restore(time);
        let names = |time: Second| refused.stderr.contains(&time.to_string());
        assert!(refused.code == 1 && names(gap_start) && names(gap_end), "{window:?} {refused:#?}");
    }
    assert_eq!(processes(database), before);

    assert!(spooled <= gap_start, "the spool should keep the oldest log: {window:?}");
    for time in [gap_start, gap_end, after_gap] {
        assert_clone_is_exact(database, time);
    }
}

#[test]
#[ignore = "make acceptance"]
fn full_spool_leaves_a_gap_and_fails_no_transaction_with_13_in_a_directory() {
    outlast_spool(OLDEST);
}

#[test]
#[ignore = "make acceptance"]
fn full_spool_leaves_a_gap_and_fails_no_transaction_with_18_in_minio() {
    outlast_spool(NEWEST);
}
