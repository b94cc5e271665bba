//! Measures the cost of a continuous backup of PostgreSQL: pgbench with and without it, the uploads
//! of an idle database, the disk space, and a replay compared with PostgreSQL's own recovery.

use std::thread;
use std::time::Duration;

use shoal_tests::bench_results::Figure;
use shoal_tests::bench_stats::seconds;
use shoal_tests::wal_lab::{Database, Destination, Image, Second, Storage, megabytes};
use shoal_tests::{Agent, Switch};

const IMAGE: Image = Image::Official(18);
/// The interval of the uploads, so that each run of pgbench pays for one.
const LOAD_SECONDS: u32 = 60;
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const MAX_REPLAY_RUNS: usize = 3;
/// The name of each log that is replayed, and the script that writes it.
const LOGS: [(&str, &str); 2] = [
    ("small", "pgbench --no-vacuum -t 1000"),
    ("large", "psql -c 'update pgbench_accounts set abalance = abalance + 1'"),
];

/// One node with a backup policy.
struct Node {
    agent: Agent,
    destination: Destination,
    _switch: Switch,
}

impl Node {
    fn start() -> Self {
        let switch = Switch::new();
        let mut agent = Agent::on(switch.host(1), &[]);
        agent.restart();
        IMAGE.import(&agent);

        let destination = Destination::start(Storage::Directory, &switch);
        destination.set_policy(&agent);
        Self { agent, destination, _switch: switch }
    }

    fn database(&self) -> Database<'_> {
        Database { agent: &self.agent, image: IMAGE }
    }

    fn ctl(&self, line: &str) -> String {
        self.agent.must(&Vec::from_iter(line.split(' ')))
    }

    fn stored_bytes(&self) -> f64 {
        let size = |object: &String| object.split(' ').next().unwrap().parse::<f64>().unwrap();
        self.destination.objects().iter().map(size).sum()
    }
}

/// The figures of one run of pgbench.
struct Load {
    transactions_per_second: f64,
    spool_megabytes: u32,
    wal_megabytes: u32,
}

pub(crate) fn measure(runs: usize) {
    if IMAGE.is_missing() {
        return;
    }
    let (idle, busy) = (Node::start(), Node::start());
    idle.database().deploy("-c autovacuum=off");
    idle.database().await_window();
    idle.database().query("checkpoint");
    // PostgreSQL logs its running transactions once more, within 15 seconds of the last write.
    let settled = Second(Second::now().0 + 20);
    busy.database().deploy_without_key("");
    busy.database().shell("app", "pgbench --initialize --quiet --scale 10");
    settled.await_start();

    let idle_since = idle.database().save_log();
    let stored = idle.stored_bytes();
    measure_load(busy.database(), (runs / 2).max(1));
    let idle_seconds = idle.database().await_window_end(Second(idle_since.0 + 60)).0 - idle_since.0;
    let uploaded = idle.stored_bytes() - stored;
    println!("an idle database has uploaded {uploaded} bytes in {idle_seconds} s");
    Figure::lower("", "uploads of an idle database", "B")
        .shoal(&[uploaded])
        .note(&format!("Growth of the destination while the window grew by {idle_seconds} s."))
        .record();
    drop(idle);

    busy.database().deploy("");
    busy.database().await_window();
    for (name, script) in LOGS {
        measure_replay(&busy, name, script, runs.min(MAX_REPLAY_RUNS));
    }
}

fn measure_load(database: Database<'_>, pairs: usize) {
    let (mut with, mut without) = (Vec::new(), Vec::new());
    // The order without, with, with, without cancels a steady drift, such as that of growing tables.
    for has_key in [false, true, true, false].into_iter().cycle().take(2 * pairs) {
        if has_key {
            database.deploy("");
            database.await_window();
            with.push(run_pgbench(database));
        } else {
            database.deploy_without_key("");
            without.push(run_pgbench(database));
        }
    }

    let rates = |all: &[Load]| Vec::from_iter(all.iter().map(|load| load.transactions_per_second));
    println!("pgbench: {:.0?} with the key, {:.0?} without", rates(&with), rates(&without));
    Figure::higher("", "pgbench", "transactions/s")
        .shoal(&rates(&with))
        .peer("without the key", &rates(&without))
        .note(&format!("Four clients at scale 10 for {LOAD_SECONDS} s, in alternating runs."))
        .record();

    let spool = with.iter().map(|load| load.spool_megabytes);
    record_largest("spool", spool, "The limit is 2 GiB, or 5% of the disk.");
    let wal = with.iter().map(|load| load.wal_megabytes);
    record_largest("pg_wal", wal, "`wal_keep_size` is 1 GiB, or 5% of the disk.");
}

fn record_largest(name: &str, megabytes: impl Iterator<Item = u32>, limit: &str) {
    let largest = megabytes.max().unwrap();
    println!("largest {name}: {largest} MiB");
    let figure = Figure::lower("", &format!("largest {name} under pgbench"), "MiB");
    figure.shoal(&[largest.into()]).note(limit).record();
}

fn run_pgbench(database: Database<'_>) -> Load {
    database.query("checkpoint");
    let wal = database.volume_dir("app_data").join(IMAGE.data()).join("pg_wal");
    let script = format!("pgbench -c 4 --time {LOAD_SECONDS}");

    thread::scope(|scope| {
        let pgbench = scope.spawn(|| database.shell("app", &script));
        let (mut largest_spool, mut largest_wal) = (0, 0);
        while !pgbench.is_finished() {
            thread::sleep(SAMPLE_INTERVAL);
            largest_spool = largest_spool.max(database.spool_megabytes());
            largest_wal = largest_wal.max(megabytes([wal.clone()]));
        }

        let report = pgbench.join().unwrap();
        let rate = report.split_once("tps = ").unwrap().1.split(' ').next().unwrap();
        Load {
            transactions_per_second: rate.parse().unwrap(),
            spool_megabytes: largest_spool,
            wal_megabytes: largest_wal,
        }
    })
}

/// Takes a base, writes a log with `script`, and times both recoveries of that log.
fn measure_replay(node: &Node, name: &str, script: &str, runs: usize) {
    let database = node.database();
    database.query("checkpoint");
    let base = node.ctl("volume backup app_data");
    let start = database.query("select pg_current_wal_lsn()");
    database.shell("app", script);
    let size = database.query(&format!("select (pg_current_wal_lsn() - '{start}')::bigint >> 20"));
    let time = database.save_log();
    // The original must not compete with the replays.
    database.query("checkpoint");

    let (mut own, mut peer) = (Vec::new(), Vec::new());
    for _ in 0..runs {
        let restore =
            |how: &str| seconds(|| _ = node.ctl(&format!("volume restore app_data {how}")));
        let with_replay = restore(&format!("--as replayed --at {time}"));
        let base_alone = restore(&format!("--as base {}", base.trim()));
        own.push(with_replay - base_alone);
        peer.push(seconds(|| recover_with_postgres(node)));
        node.ctl("volume rm --force replayed base");
    }

    println!("replay of {size} MiB: {own:.2?} s, PostgreSQL alone: {peer:.2?} s");
    let method = format!(
        "{size} MiB of log. Shoal's time is that of a restore less that of its base alone, so it \
         includes the download and the check of the log. PostgreSQL copies the log from a directory."
    );
    let figure = Figure::lower("", &format!("replay of a {name} log"), "s");
    figure.shoal(&own).peer("PostgreSQL alone", &peer).note(&method).record();
}

/// Recovers the volume `base` with the segments of the original, and shuts the server down.
fn recover_with_postgres(node: &Node) {
    let script = format!(
        "cd $PGDATA; rm -f postmaster.pid; touch recovery.signal
         postgres -c hot_standby=off -c 'restore_command=cp /original/{}/pg_wal/%f %p' &
         until grep -qs '^ready' postmaster.pid; do kill -0 $!; sleep 0.02; done
         kill -INT $!; wait $!",
        IMAGE.data()
    );
    let run = format!(
        "run --rm --network none --user postgres -v base:{} -v app_data:/original:ro {} sh -ec",
        IMAGE.volume(),
        IMAGE.name()
    );
    node.agent.must(&Vec::from_iter(run.split(' ').chain([script.as_str()])));
}
