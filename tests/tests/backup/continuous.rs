//! `continuous: postgres` returns a database to any second.
//!
//! The scenarios that take a [`Setup`] run twice: with the oldest PostgreSQL against a directory,
//! and with the newest against MinIO.

#![allow(clippy::print_stderr)] // The output names the target of a failure, and the measured losses.

mod damage;
mod django;
mod exact_times;
mod guide;
mod lost_node;
mod outage;
mod upkeep;

use shoal_tests::wal_lab::{Database, Destination, Image, Second, Storage, intervals};
use shoal_tests::{Agent, Switch, TestCluster, serial_guard, skip, until};

use super::volume_backups::ctl;

/// An image and a destination.
#[derive(Clone, Copy)]
struct Setup(Image, Storage);

const OLDEST: Setup = Setup(Image::Bitnami(13), Storage::Directory);
const NEWEST: Setup = Setup(Image::Official(18), Storage::Minio);

/// A cluster with one manager, the image on each node, and a backup policy.
struct Lab {
    destination: Destination,
    cluster: TestCluster,
    image: Image,
}

impl Lab {
    /// Starts one node. Returns `None` if the test must be skipped.
    fn start(setup: Setup) -> Option<Self> {
        Self::start_prepared(setup, 0, |_| {})
    }

    /// Starts a manager and `workers`, calling `prepare` before each agent starts.
    fn start_prepared(setup: Setup, workers: u8, prepare: impl Fn(&mut Agent)) -> Option<Self> {
        let Setup(image, storage) = setup;
        if skip() || image.is_missing() {
            return None;
        }
        let cluster = TestCluster::start_prepared(1, workers, &[], |agent| {
            storage.prepare(agent);
            prepare(agent);
        });
        cluster.agents().into_iter().for_each(|agent| image.import(agent));

        let destination = Destination::start(storage, &cluster.switch);
        destination.set_policy(&cluster.managers[0]);
        Some(Self { destination, cluster, image })
    }

    fn database(&self) -> Database<'_> {
        Database { agent: &self.cluster.managers[0], image: self.image }
    }

    fn switch(&self) -> &Switch {
        &self.cluster.switch
    }
}

const NOTES: &str = "select string_agg(text, ' ' order by id) from notes";

/// Deploys a database with the table `notes`, and waits for its window.
fn deploy_notes(database: Database<'_>, arguments: &str) {
    database.deploy(arguments);
    database.query("create table notes (id serial primary key, text text)");
    database.await_window();
}

/// Commits a note. Returns a second after that commit and before any later one.
fn note(database: Database<'_>, text: &str) -> Second {
    database.query(&format!("insert into notes (text) values ('{text}')"));
    Second::await_next()
}

/// Asserts that a clone of `time` has exactly the `expected` notes.
#[track_caller]
fn assert_clone_has(database: Database<'_>, time: Second, expected: &str) {
    let notes = database.with_clone(time, || database.query_in("copy", NOTES));
    assert_eq!(notes, expected, "in the clone of {time}");
}

/// Starts two clients of pgbench with 40 transactions per second, for at most 15 minutes. Each
/// transaction locks the only branch, so the order of the commit times is that of the log.
fn start_pgbench(database: Database<'_>) {
    database.shell("app", "pgbench --initialize --quiet");
    ctl(database.agent, 0, "exec -d app_db pgbench --no-vacuum -c 2 --rate 40 --time 900");
    until("pgbench runs", || pgbench_clients(database), |clients| clients == "2");
}

/// Counts the clients of pgbench. A client ends at its first error.
fn pgbench_clients(database: Database<'_>) -> String {
    database.query("select count(*) from pg_stat_activity where application_name = 'pgbench'")
}

fn stop_pgbench(database: Database<'_>) {
    database.query(
        "select pg_terminate_backend(pid) from pg_stat_activity where application_name = 'pgbench'",
    );
    until("pgbench has ended", || pgbench_clients(database), |clients| clients == "0");
}

/// Checks the tables and indexes of `stack`, and that the balances are the sum of the transfers.
fn assert_intact(database: Database<'_>, stack: &str) {
    let difference = "select (select sum(abalance) from pgbench_accounts) - \
                      (select coalesce(sum(delta), 0) from pgbench_history)";
    assert_eq!(database.query_in(stack, difference), "0");

    // PostgreSQL 13 has only the extension, which checks indexes against their tables.
    database.shell(
        stack,
        "if command -v pg_amcheck; then pg_amcheck --install-missing --heapallindexed; else \
         psql -v ON_ERROR_STOP=1 -c 'create extension amcheck' -c \"select bt_index_check(oid, true) \
         from pg_class where relkind = 'i' and relname like 'pgbench%'\"; fi",
    );
}

/// Asserts that a clone of `time` has exactly the transactions of pgbench that the original has
/// committed by then.
fn assert_clone_is_exact(database: Database<'_>, time: Second) {
    let commits = "select count(*), md5(string_agg(xmin || ' ' || delta, ',' order by xmin::text)) \
                   from pgbench_history";
    let expected =
        database.query(&format!("{commits} where pg_xact_commit_timestamp(xmin) <= '{time}'"));
    database.with_clone(time, || {
        assert_eq!(database.query_in("copy", commits), expected, "in the clone of {time}");
        assert_intact(database, "copy");
    });
}

/// Describes the running tasks and the server process, which a restart changes.
fn processes(database: Database<'_>) -> String {
    let started = database.query("select pg_postmaster_start_time()");
    format!("{:?} since {started}", database.agent.running("app"))
}

#[test]
fn deleted_rows_return_in_a_clone_and_in_the_stack() {
    let _turn = serial_guard();
    let Some(lab) = Lab::start(Setup(Image::Debian, Storage::Directory)) else { return };
    let database = lab.database();
    database.deploy_without_key("");
    database.query("create table notes (id serial primary key, text text)");

    let before = processes(database);
    database.deploy("");
    database.await_window();
    assert_eq!(processes(database), before);

    note(database, "first");
    let before_delete = note(database, "second");
    database.query("delete from notes");
    assert_clone_has(database, before_delete, "first second");

    // The refusal names the end of the window, which an upload may move at any time.
    let (_, earliest_end) = intervals(&database.window())[0];
    let refused = database.try_restore(Second(Second::now().0 + 3600));
    let mut possible_ends = (earliest_end.0..=Second::now().0).map(Second);
    let names_end = possible_ends.any(|end| refused.stderr.contains(&end.to_string()));
    assert!(refused.code == 1 && names_end, "{refused:#?}");
    assert_eq!(database.query(NOTES), "");

    ctl(database.agent, 0, &format!("stack restore app --force --at {before_delete}"));
    assert_eq!(database.query(NOTES), "first second");
}
