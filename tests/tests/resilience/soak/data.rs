//! Invariants: no acknowledged write is lost, and backups and clones have the data that they should.

use std::collections::BTreeSet;

use shoal_tests::{Agent, HttpReceiver, until};

use super::Soak;
use super::lab::{PAGER_PORT, must};
use super::model::Release;

/// A row that is written to each copy, and must never reach the original or its backups.
const MARKER: &str = "written-to-a-copy";

pub(super) fn query(agent: &Agent, stack: &str, sql: &str) -> String {
    let run = || agent.ctl(&["exec", &format!("{stack}_db"), "psql", "-h", "/tmp", "-Atc", sql]);
    until("the database responds", run, |output| output.code == 0).stdout
}

fn assert_has_writes(agent: &Agent, stack: &str, keys: &[String], what: &str) {
    let rows = query(agent, stack, "select key from writes");
    let rows: BTreeSet<_> = rows.lines().collect();
    let lost: Vec<_> = keys.iter().filter(|key| !rows.contains(key.as_str())).collect();
    assert!(lost.is_empty(), "{what} has lost {} acknowledged writes:\n{lost:?}", lost.len());
    assert!(!rows.contains(MARKER), "{what} has a row that was written to a copy");
}

/// Checks the data of a running copy of the stack, and writes to it through its web server.
pub(super) fn assert_copy_works(agent: &Agent, stack: &str, keys: &[String], release: Release) {
    assert_has_writes(agent, stack, keys, "the copy");
    let write = format!("wget -SO- --post-data= 127.0.0.1:8000/{MARKER} 2>&1");
    let response = agent.ctl(&["exec", &format!("{stack}_web.1"), "sh", "-c", &write]);
    let header = format!("Version: {} {} ", release.version, release.secret);
    assert!(response.stdout.contains(&header), "the copy does not run {release:?}: {response:#?}");
}

impl Soak {
    pub(super) fn assert_no_write_is_lost(&self) {
        // A stopped database is checked when it has started again.
        if !self.model.is_stopped {
            let keys = self.lab.journal.acknowledged();
            assert_has_writes(self.lab.manager(), "app", &keys, "the database");
        }
    }

    fn backed_up_writes(&self) -> Vec<String> {
        self.lab.journal.acknowledged()[..self.model.backup.writes].to_vec()
    }

    pub(super) fn assert_backup_restores(&self) {
        let manager = self.lab.manager();
        must(manager, "stack clone app copy --from-backup");
        must(manager, "service start copy_db");
        assert_has_writes(manager, "copy", &self.backed_up_writes(), "the newest backup");
        must(manager, "stack rm --volumes --force copy");
    }

    /// Recovers the whole cluster on a spare host, beside the original.
    pub(super) fn drill(&self) {
        let mut spare = Agent::on(self.lab.cluster.switch.host(9), &["--name", "spare"]);
        let pager = HttpReceiver::default();
        pager.listen(&spare.host, PAGER_PORT);
        spare.restart();
        let (repository, key) = (self.lab.path("backups"), self.lab.path("recovery-key"));
        must(&spare, &format!("cluster restore {repository} --recovery-key-file {key}"));
        must(&spare, "cluster drill");
        if self.model.backup.is_stopped {
            must(&spare, "stack start app");
        }
        assert_copy_works(&spare, "app", &self.backed_up_writes(), self.model.backup.release);
        assert!(pager.requests("/").is_empty(), "the drill has sent a notification");
    }
}
