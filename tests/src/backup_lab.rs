//! PostgreSQL with backups to an S3 server behind a slow link.

use std::time::Duration;

use crate::s3::S3Server;
use crate::{Agent, Switch, until};

/// Commits about 20 times per second, and logs each time. The checkpoints keep the large table's
/// file changing.
const WRITER: &str = "n=0; while sleep 0.05; do n=$((n+1)); \
    echo \"update large set n = $n where id = $n % 1000; insert into log values (clock_timestamp());\"; \
    [ $((n % 20)) != 0 ] || echo 'checkpoint;'; done | psql -q -h app_db";

/// One node with the service `app_db` and the volume `app_data`.
pub struct BackupLab {
    pub agent: Agent,
    storage: S3Server,
    _switch: Switch,
}

impl BackupLab {
    /// Starts a database with one table of about `megabytes` on a new filesystem.
    #[must_use]
    pub fn start(file_system: &str, megabytes: u64) -> Self {
        let switch = Switch::new();
        let (mut agent, storage) =
            (Agent::on(switch.host(1), &[]), S3Server::start(switch.host(9)));
        agent.format_sized_data(file_system, (2048 + 6 * megabytes) << 20);
        agent.restart();
        agent.import_packed("postgres");
        let lab = Self { agent, storage, _switch: switch };
        lab.deploy("");
        lab.query(&format!(
            "create table log (at timestamptz); \
             create table large as select id, 0 as n, repeat(md5(id::text), 30) as filler \
             from generate_series(1, {megabytes} * 1024) as id; create index on large (id)"
        ));
        lab.query("vacuum freeze");
        lab.query("checkpoint");
        lab
    }

    /// Deploys the database with further `x-shoal-backup` keys.
    pub fn deploy(&self, settings: &str) {
        let text = format!(
            "services: {{db: {{image: postgres, user: postgres, stop_signal: SIGINT, \
             environment: [POSTGRES_PASSWORD=db], volumes: ['data:/var/lib/postgresql'], \
             healthcheck: {{test: pg_isready -h 127.0.0.1, interval: 1s, start_period: 1m}}}}}}\n\
             networks: {{default: {{attachable: true}}}}\n\
             volumes: {{data: {{x-shoal-backup: {{repository: '{}', password_secret: key, \
             credentials_secret: s3, keep: {{last: 100}}, {settings}}}}}}}\n\
             secrets: {{key: {{file: {}}}, s3: {{file: {}}}}}",
            self.storage.repository(),
            self.agent.file("password", "password"),
            self.agent.file("s3.env", &S3Server::credentials_file()),
        );
        self.agent.must(&["stack", "deploy", "-f", &self.agent.file("app.yml", &text), "app"]);
    }

    /// Runs SQL as soon as the database accepts it, and returns the output.
    pub fn query(&self, sql: &str) -> String {
        let run = || self.agent.ctl(&["exec", "app_db", "psql", "-h", "/tmp", "-Atc", sql]);
        until("the database responds", run, |done| done.code == 0).stdout.trim().to_owned()
    }

    /// Limits the node's outgoing traffic to 8 Mbit/s.
    pub fn limit_uplink(&self) {
        let limit = "qdisc add dev up0 root tbf rate 8mbit burst 64kb latency 200ms";
        assert!(self.agent.host.command("tc").args(limit.split(' ')).status().unwrap().success());
    }

    /// Runs a backup, which must be consistent.
    pub fn back_up(&self) {
        let done = self.agent.expect_exit(0, &["volume", "backup", "app_data"]);
        assert!(!done.stderr.contains("warning"), "{done:?}");
    }

    /// Runs restic directly on the volume's directory, with a repository of its own.
    pub fn restic(&self, args: &[&str]) {
        let mut restic = self.agent.host.command("restic");
        restic.current_dir(self.agent.dir().join("data/volumes/app_data/_data"));
        restic.env("RESTIC_REPOSITORY", format!("{}/alone", self.storage.repository()));
        restic.env("RESTIC_CACHE_DIR", self.agent.dir().join("cache"));
        restic.env("RESTIC_PASSWORD", "password").envs(S3Server::CREDENTIALS);
        let output = restic.args(args).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    /// Returns the number of the writer's commits.
    #[must_use]
    pub fn commits(&self) -> u64 {
        self.query("select count(*) from log").parse().unwrap()
    }

    /// Runs `work` under a light write load. Returns the longest time between two commits.
    pub fn longest_stall(&self, work: impl FnOnce()) -> Duration {
        let await_commits = || {
            let before = self.commits();
            until("the client writes", || self.commits(), |now| *now > before + 25);
        };
        self.query("truncate log");
        let run = "run -d --name writer --network app_default -e PGUSER=postgres -e PGPASSWORD=db \
                   postgres sh -c";
        self.agent.must(&Vec::from_iter(run.split(' ').chain([WRITER])));
        await_commits();
        work();
        await_commits();
        self.agent.must(&["rm", "-f", "writer"]);
        let gaps = "select at - lag(at) over (order by at) as gap from log";
        let longest =
            self.query(&format!("select extract(epoch from max(gap)) from ({gaps}) as gaps"));
        Duration::from_secs_f64(longest.parse().unwrap())
    }
}
