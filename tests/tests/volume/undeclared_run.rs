//! PostgreSQL and MariaDB keep every acknowledged row through a seeded run of faults and commands. Their
//! compose file has no mount and no `x-shoal` key, and no command gives consent.

#![allow(clippy::print_stderr)] // The steps explain a failure.

use std::collections::BTreeSet;
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::Duration;

use shoal_fuzz::Random;
use shoal_tests::bench_stats::processes;
use shoal_tests::s3::S3Server;
use shoal_tests::{Agent, TestCluster, images_missing, serial_guard, skip, until};

use super::project::{DEPLOY, ctl, write_file};

/// Override with `STEPS`, and the seed with `SEED`.
const STEPS: u64 = 200;
const OVERLAP_CHECK_INTERVAL: Duration = Duration::from_millis(20);

struct Database {
    /// Name of the packed image, and the server's alias on the clients' network.
    name: &'static str,
    /// Dockerfile instructions that make the image like the official image.
    dockerfile: &'static str,
    /// An option of the server that takes any text, by which its processes are recognized.
    marker_option: &'static str,
    /// Runs the SQL statement in the next argument, and prints bare rows.
    client: &'static str,
}

const DATABASES: [Database; 2] = [
    Database {
        name: "postgres",
        dockerfile: "ENV POSTGRES_PASSWORD=db\nUSER 998\nSTOPSIGNAL SIGINT\nVOLUME /var/lib/postgresql",
        marker_option: "--cluster-name",
        client: "env PGPASSWORD=db PGCONNECT_TIMEOUT=2 psql -h postgres -U postgres -qAtc",
    },
    Database {
        name: "mariadb",
        dockerfile: "RUN echo db >/password\nENV MARIADB_ROOT_PASSWORD_FILE=/password\nUSER 997\n\
                     VOLUME /var/lib/mysql",
        marker_option: "--report-host",
        client: "mariadb --connect-timeout=2 -h mariadb -uroot -pdb -BN app -e",
    },
];

impl Database {
    fn marker(&self) -> String {
        format!("undeclared-{}-{}", self.name, std::process::id())
    }

    /// Returns the number of containers in which a server runs, on any node.
    fn servers(&self) -> usize {
        let namespace = |pid: &u32| fs::read_link(format!("/proc/{pid}/ns/pid")).ok();
        let own = namespace(&std::process::id());
        let found: BTreeSet<_> = processes(&[&self.marker()]).iter().map(namespace).collect();
        found.into_iter().filter(|found| found.is_some() && *found != own).count()
    }

    fn query(&self, agent: &Agent, sql: &str) -> String {
        let script = format!("timeout 10 {} '{sql}'", self.client);
        let run = ["run", "--rm", "--network", "clients", self.name, "sh", "-c", &script];
        until("the database responds", || agent.ctl(&run), |done| done.code == 0).stdout
    }

    /// Starts a client that inserts increasing numbers, and prints those that the server has committed.
    fn start_writer(&self, agent: &Agent) {
        let insert = format!("timeout 5 {} \"insert into notes values ($n)\"", self.client);
        let script =
            format!("n=0; while sleep 0.1; do n=$((n+1)); {insert} 2>/dev/null && echo $n; done");
        let name = format!("{}-writer", self.name);
        agent.must(&[
            "run",
            "-d",
            "--name",
            &name,
            "--network",
            "clients",
            self.name,
            "sh",
            "-c",
            &script,
        ]);
    }

    /// Waits until the writer has inserted another row, and returns all acknowledged rows.
    fn acknowledged(&self, agent: &Agent) -> BTreeSet<u32> {
        let rows = || numbers(&agent.must(&["logs", &format!("{}-writer", self.name)]));
        let before = rows().len();
        until("the client writes", || rows().len(), |count| *count > before);
        rows()
    }

    #[track_caller]
    fn assert_has_rows(&self, agent: &Agent, expected: &BTreeSet<u32>) {
        let lost = expected - &numbers(&self.query(agent, "select * from notes"));
        assert!(lost.is_empty(), "{} lost {lost:?} of {} rows", self.name, expected.len());
    }
}

fn numbers(text: &str) -> BTreeSet<u32> {
    text.lines().map(|line| line.parse().unwrap()).collect()
}

/// The compose file as the run has last written it.
#[derive(Default)]
struct Project {
    /// Suffix of the services' names.
    name: usize,
    version: usize,
    starts_first: bool,
}

impl Project {
    fn write(&self, agent: &Agent) {
        let mut text = "networks: {clients: {external: true}}\nservices:\n".to_owned();
        let order = if self.starts_first { "start-first" } else { "stop-first" };
        for database in &DATABASES {
            let Database { name, marker_option, .. } = database;
            text += &format!(
                "  {name}{}: {{image: {name}-volume, command: ['{marker_option}={}'], restart: always, \
                 environment: [VERSION={}], networks: {{clients: {{aliases: [{name}]}}}}, \
                 deploy: {{update_config: {{order: {order}, monitor: 0s}}, \
                 rollback_config: {{order: {order}, monitor: 0s}}}}}}\n",
                self.name,
                database.marker(),
                self.version
            );
        }
        write_file(agent, "compose.yml", &text);
    }
}

/// Takes one random step, and describes it.
fn step(cluster: &TestCluster, project: &mut Project, random: &mut Random) -> String {
    let m1 = &cluster.managers[0];
    let node = u8::try_from(1 + random.below(3)).unwrap();
    // A command may be refused for lack of consent. The rows show whether it was safe.
    let attempt = |line: &str| {
        let done = m1.ctl(&Vec::from_iter(line.split(' ')));
        format!(
            "{line}: exit code {} {}",
            done.code,
            done.stderr.lines().last().unwrap_or_default()
        )
    };

    match random.below(10) {
        0 => {
            cluster.switch.plug(node, false);
            let seconds = 2 + random.below(8) as u64;
            sleep(Duration::from_secs(seconds));
            cluster.switch.plug(node, true);
            cluster.wait_until_healthy();
            format!("partition of m{node} for {seconds} s")
        }
        choice @ (1 | 2) => {
            let flag = if choice == 1 { "" } else { " --move-volumes" };
            let drained = attempt(&format!("node drain m{node}{flag}"));
            ctl(m1, &format!("node update --availability active m{node}"));
            drained
        }
        3 => {
            attempt(["volume prune -af --all-nodes", "system prune -f --volumes"][random.below(2)])
        }
        choice @ 4..=6 => {
            project.version += 1;
            project.name += usize::from(choice == 6);
            project.starts_first = random.below(2) == 0;
            project.write(m1);
            ctl(m1, DEPLOY);
            format!("deploy of name {}, start-first: {}", project.name, project.starts_first)
        }
        7 => attempt("stack rollback t"),
        8 => attempt("backup run"),
        _ => {
            // A rollback may have brought back other names.
            ctl(m1, DEPLOY);
            ctl(m1, "stack rm t");
            ctl(m1, "volume prune -f --all-nodes");
            ctl(m1, DEPLOY);
            "removal, prune and deploy".to_owned()
        }
    }
}

/// Sets the flag when dropped, so that a failed run also ends its other thread.
struct Finished<'a>(&'a AtomicBool);

impl Drop for Finished<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn run_steps(cluster: &TestCluster) {
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let mut random = Random::new(number("SEED", 1));
    let m1 = &cluster.managers[0];
    let mut project = Project::default();
    let is_finished = AtomicBool::new(false);

    scope(|threads| {
        let _finished = Finished(&is_finished);
        let watcher = threads.spawn(|| {
            while !is_finished.load(Ordering::Relaxed) {
                for database in &DATABASES {
                    assert!(database.servers() <= 1, "two servers of {} overlap", database.name);
                }
                sleep(OVERLAP_CHECK_INTERVAL);
            }
        });

        for count in 1..=number("STEPS", STEPS) {
            eprintln!("step {count}: {}", step(cluster, &mut project, &mut random));
            for database in &DATABASES {
                database.assert_has_rows(m1, &database.acknowledged(m1));
            }
            assert!(!watcher.is_finished(), "two servers overlapped in step {count}");
        }
    });
}

#[test]
#[ignore = "make acceptance"]
fn databases_without_a_mount_keep_every_row() {
    let _turn = serial_guard();
    if skip() || images_missing(["postgres", "mariadb"]) {
        return;
    }
    let mut cluster = TestCluster::with_separate_files(3, 0);
    let storage = S3Server::start(cluster.switch.host(9));
    let repository = |agent: &Agent| {
        let file = agent.file("s3.env", &S3Server::credentials_file());
        format!("{} --credentials-file {file}", storage.repository())
    };

    let m1 = &cluster.managers[0];
    for Database { name, dockerfile, .. } in &DATABASES {
        m1.import_packed(name);
        write_file(m1, &format!("{name}/Dockerfile"), &format!("FROM {name}\n{dockerfile}"));
        ctl(m1, &format!("build -q -t {name}-volume /srv/t/{name}"));
    }
    ctl(m1, "network create -d overlay --attachable clients");
    let key = ctl(m1, &format!("backup policy set {} --schedule @yearly", repository(m1))).stdout;
    Project::default().write(m1);
    ctl(m1, DEPLOY);
    for database in &DATABASES {
        database.query(m1, "create table notes (number int primary key)");
        database.start_writer(m1);
        assert_eq!(database.servers(), 1);
    }

    run_steps(&cluster);
    let saved = DATABASES.each_ref().map(|database| database.acknowledged(m1));
    ctl(m1, "backup run");
    cluster.managers.clear();

    let mut fresh = Agent::on(cluster.switch.host(8), &["--name", "fresh"]);
    fresh.separate_files();
    fresh.restart();
    let key = fresh.file("key", &key);
    ctl(&fresh, &format!("cluster restore {} --recovery-key-file {key}", repository(&fresh)));
    ctl(&fresh, "cluster resume");
    for (database, rows) in DATABASES.iter().zip(&saved) {
        fresh.import_packed(database.name);
        database.assert_has_rows(&fresh, rows);
        eprintln!("{}: all {} rows were restored", database.name, rows.len());
    }
}
