//! A restore has exactly the commits up to its time, under load and at difficult times.

use std::hash::{BuildHasher, RandomState};

use shoal_tests::serial_guard;
use shoal_tests::wal_lab::{Database, Second};

use super::{
    Lab, NEWEST, NOTES, OLDEST, Setup, assert_clone_has, assert_clone_is_exact, ctl, deploy_notes,
    note, pgbench_clients, processes, start_pgbench, stop_pgbench,
};

/// The number of clones. Each has a random second of its own period of the load.
const CLONES: i64 = 10;
const PERIOD_SECONDS: i64 = 3;

fn clone_random_seconds(setup: Setup) {
    let _turn = serial_guard();
    let Some(lab) = Lab::start(setup) else { return };
    let database = lab.database();
    database.deploy_without_key("");
    start_pgbench(database);

    let before = processes(database);
    database.deploy("");
    database.await_window();
    assert_eq!(processes(database), before);

    // The later clones start from a second base, and checkpoints fall between the targets.
    let start = Second::await_next();
    for period in 1..=CLONES {
        Second(start.0 + period * PERIOD_SECONDS).await_start();
        match period {
            3 | 8 => _ = database.query("checkpoint"),
            5 => _ = ctl(database.agent, 0, "stack backup app"),
            _ => {}
        }
    }
    assert_eq!(pgbench_clients(database), "2");
    stop_pgbench(database);

    let random = RandomState::new();
    for period in 0..CLONES {
        let offset = random.hash_one(period).cast_signed().rem_euclid(PERIOD_SECONDS);
        assert_clone_is_exact(database, Second(start.0 + period * PERIOD_SECONDS + offset));
    }
}

/// Kills a backend that has written about 48 MiB of a record of 256 MiB, and awaits the recovery.
fn crash_inside_a_record(database: Database<'_>) {
    let start = database.query("select pg_current_wal_insert_lsn()");
    let position = format!("to_hex(('{start}'::pg_lsn - '0/0')::bigint + (48 << 20))");
    let segment = database.query(&format!("select pg_walfile_name(('0/' || {position})::pg_lsn)"));
    let (volume, data) = (database.image.volume(), database.image.data());
    database.shell(
        "app",
        &format!(
            "cd {volume}/{data}/pg_wal; test ! -e {segment}
             psql -c \"copy (select pg_backend_pid()) to '/tmp/pid'\" \
                  -c \"select pg_logical_emit_message(true, 'large', repeat('x', 256 << 20))\" &
             until [ -e {segment} ]; do kill -0 $!; done
             kill -9 $(cat /tmp/pid); ! wait $!"
        ),
    );

    let written = format!("select (pg_current_wal_insert_lsn() - '{start}')::bigint >> 20");
    let written: u32 = database.query(&written).parse().unwrap();
    assert!((16..256).contains(&written), "the crash has left {written} MiB of the record");
}

fn restore_difficult_times(setup: Setup) {
    let _turn = serial_guard();
    let Some(lab) = Lab::start(setup) else { return };
    let (database, agent) = (lab.database(), lab.database().agent);
    deploy_notes(database, "");

    database.query("create database extra");
    database.shell("app", "psql extra -c 'create table kept as select 42'");
    let before_drop = note(database, "drop");
    database.query("drop database extra");

    let idle = Second(note(database, "idle").0 + 2);
    Second(idle.0 + 2).await_start();

    crash_inside_a_record(database);
    let after_crash = note(database, "crash");

    ctl(agent, 0, "stack stop app");
    ctl(agent, 0, "stack backup app");
    let stopped = Second::await_next();
    ctl(agent, 0, "stack start app");
    let restarted = note(database, "start");

    database.with_clone(before_drop, || {
        assert_eq!(database.query_in("copy", NOTES), "drop");
        assert_eq!(database.shell("copy", "psql extra -Atc 'table kept'"), "42");
    });
    assert_clone_has(database, after_crash, "drop idle crash");
    assert_clone_has(database, stopped, "drop idle crash");

    // Both restores continue on the same timeline of PostgreSQL, with different data.
    for (time, expected) in [(idle, "drop idle"), (restarted, "drop idle crash start")] {
        ctl(agent, 0, &format!("stack restore app --force --at {time}"));
        assert_eq!(database.query(NOTES), expected);
        database.await_window();
        let after_restore = note(database, "restore");
        note(database, "later");
        assert_clone_has(database, after_restore, &format!("{expected} restore"));
    }
}

#[test]
#[ignore = "make acceptance"]
fn ten_random_seconds_are_exact_with_13_in_a_directory() {
    clone_random_seconds(OLDEST);
}

#[test]
#[ignore = "make acceptance"]
fn ten_random_seconds_are_exact_with_18_in_minio() {
    clone_random_seconds(NEWEST);
}

#[test]
#[ignore = "make acceptance"]
fn difficult_times_are_restored_with_13_in_a_directory() {
    restore_difficult_times(OLDEST);
}

#[test]
#[ignore = "make acceptance"]
fn difficult_times_are_restored_with_18_in_minio() {
    restore_difficult_times(NEWEST);
}
