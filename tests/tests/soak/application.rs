//! The stack under test, its client, and the checks on its data.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use shoal_tests::{Agent, BackgroundProcess, Host, Output, TestCluster, until};

use super::NODES;
use crate::data_safety::backups::{PASSWORD, ctl};

/// Three web servers and the database.
pub(super) const CONTAINERS: usize = 4;

pub(super) struct Application {
    /// The version that the next deploy rolls out, and that responses must then report.
    pub(super) version: u32,
    /// Has the project, the backup repository and the client's journal.
    dir: tempfile::TempDir,
    client: Option<(BackgroundProcess, Host)>,
}

impl Application {
    /// Deploys the stack and starts the client on a host outside the cluster.
    pub(super) fn start(cluster: &TestCluster) -> Self {
        let manager = &cluster.managers[0];
        let mut application = Self { version: 0, dir: tempfile::tempdir().unwrap(), client: None };
        fs::create_dir(application.path("backups")).unwrap();
        fs::write(application.path("compose.yml"), include_str!("compose.yml")).unwrap();
        fs::write(application.path("server.py"), include_str!("server.py")).unwrap();
        manager.import_packed("postgres");
        manager.import_packed("python");
        manager.must(&["secret", "create", "backup-password", &manager.file("password", PASSWORD)]);
        application.deploy(manager);
        query(manager, "create table if not exists writes (key text primary key)");

        let ca = until("the CA exists", || manager.ctl(&["ingress", "ca"]), |ca| ca.code == 0);
        let (ca, journal) = (manager.file("ca.pem", &ca.stdout), application.path("journal"));
        let mut args = vec!["-c", include_str!("client.py"), &ca, &journal];
        args.extend(cluster.agents().into_iter().map(|agent| agent.host.address()));
        let host = cluster.switch.host(50);
        application.client = Some((host.start("python3", &args), host));
        application
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    /// Writes the project's variables and returns the `ctl` arguments that deploy it.
    pub(super) fn prepare_deploy(&self) -> String {
        let variables = format!("VERSION={}\nREPOSITORY={}\n", self.version, self.path("backups"));
        fs::write(self.path(".env"), variables).unwrap();
        format!("stack deploy -f {} app --timeout 180s", self.path("compose.yml"))
    }

    pub(super) fn deploy(&self, manager: &Agent) {
        ctl(manager, 0, &self.prepare_deploy());
    }

    /// Returns the complete lines of the client's journal.
    fn journal(&self) -> Vec<String> {
        let text = fs::read_to_string(self.path("journal")).unwrap_or_default();
        text.rsplit_once('\n').unwrap_or_default().0.lines().map(str::to_owned).collect()
    }

    fn acknowledged(&self) -> BTreeSet<String> {
        let key = |line: &String| Some(line.strip_prefix("ok ")?.split_once(' ')?.0.to_owned());
        self.journal().iter().filter_map(key).collect()
    }

    /// Waits until the current version accepts consecutive writes through every node, and asserts
    /// that the database has every acknowledged write.
    pub(super) fn verify_writes(&self, manager: &Agent) {
        const CONSECUTIVE: usize = 6;
        let (seen, version) = (self.journal().len(), format!(" {}", self.version));
        for (index, node) in NODES.iter().enumerate() {
            let recent = || {
                let lines = self.journal().split_off(seen).into_iter().rev();
                let lines = lines.filter(|line| line.contains(&format!(" {index}-")));
                lines.take(CONSECUTIVE).collect::<Vec<_>>()
            };
            until(&format!("version{version} accepts writes through {node}"), recent, |lines| {
                let is_ok = |line: &String| line.starts_with("ok ") && line.ends_with(&version);
                lines.len() == CONSECUTIVE && lines.iter().all(is_ok)
            });
        }
        let acknowledged = self.acknowledged();
        assert_has_keys("the database", &query(manager, "select * from writes"), acknowledged);
    }

    /// Asserts that the repository has survived the interrupted backups.
    pub(super) fn verify_backup(&self, manager: &Agent) {
        let (acknowledged, archive) = (self.acknowledged(), self.path("dump.tar"));
        ctl(manager, 0, "volume backup app_data");
        ctl(manager, 0, "volume restore app_data --as restored");
        ctl(manager, 0, &format!("volume export restored -o {archive}"));
        let dump = Output::of(Command::new("tar").args(["-xOf", &archive]));
        assert_has_keys("the backup", &dump.stdout, acknowledged);
    }

    pub(super) fn summary(&self) -> String {
        let failed = self.journal().iter().filter(|line| line.starts_with("failed")).count();
        format!("{} writes acknowledged, {failed} requests failed", self.acknowledged().len())
    }
}

fn query(manager: &Agent, sql: &str) -> String {
    let run = || manager.ctl(&["exec", "app_db", "psql", "-h", "/tmp", "-Atc", sql]);
    until("the database responds", run, |output| output.code == 0).stdout
}

fn assert_has_keys(place: &str, rows: &str, mut keys: BTreeSet<String>) {
    for row in rows.lines() {
        keys.remove(row);
    }
    assert!(keys.is_empty(), "{place} has lost {} acknowledged writes: {keys:?}", keys.len());
}
