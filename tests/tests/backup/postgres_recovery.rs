//! PostgreSQL keeps every acknowledged row across moves, and recovers from S3 after losing its node
//! or its whole cluster.

use std::collections::BTreeSet;

use shoal_tests::s3::S3Server;
use shoal_tests::{Agent, TestCluster, example, images_missing, serial_guard, skip, until};

use super::volume_backups::{PASSWORD, ctl};

/// Inserts increasing numbers, and prints each number that the server has committed.
const WRITER: &str = "n=0; while sleep 0.05; do n=$((n+1)); \
    psql -h notes_db -qc \"insert into notes values ($n)\" 2>/dev/null && echo $n; done";

fn numbers(text: &str) -> BTreeSet<u32> {
    text.lines().map(|line| line.parse().unwrap()).collect()
}

fn query(agent: &Agent, sql: &str) -> String {
    let run = || agent.ctl(&["exec", "notes_db", "psql", "-h", "/tmp", "-Atc", sql]);
    until("the database responds", run, |done| done.code == 0).stdout
}

/// Waits until the writer has inserted more rows, and returns all acknowledged rows.
fn acknowledged(agent: &Agent) -> BTreeSet<u32> {
    let rows = || numbers(&agent.must(&["logs", "writer"]));
    let before = rows().len();
    until("the client writes", rows, |rows| rows.len() >= before + 5)
}

#[track_caller]
fn assert_has_rows(agent: &Agent, expected: &BTreeSet<u32>) {
    let lost = expected - &numbers(&query(agent, "select * from notes"));
    assert!(lost.is_empty(), "lost {lost:?} of {} rows", expected.len());
}

fn create_secrets(agent: &Agent) {
    let credentials = &*S3Server::credentials_file();
    for (name, text) in
        [("db-password", "db"), ("backup-password", PASSWORD), ("backup-s3", credentials)]
    {
        agent.must(&["secret", "create", name, &agent.file(name, text)]);
    }
}

fn deploy(agent: &Agent, repository: &str) {
    let variables = format!("BACKUP_REPOSITORY={repository}\nBACKUP_SCHEDULE=@yearly");
    let (variables, file) = (agent.file("env", &variables), example("notes/compose.yml"));
    agent.must(&[
        "stack",
        "deploy",
        "--env-file",
        &variables,
        "-f",
        file.to_str().unwrap(),
        "notes",
    ]);
}

#[test]
#[ignore = "make acceptance"]
fn database_is_moved_twice_and_restored_from_s3() {
    let _turn = serial_guard();
    if skip() || images_missing(["postgres"]) {
        return;
    }
    let mut cluster = TestCluster::with_separate_files(1, 2);
    let storage = S3Server::start(cluster.switch.host(9));
    let repository = storage.repository();

    let manager = &cluster.managers[0];
    cluster.agents().into_iter().for_each(|agent| agent.import_packed("postgres"));
    create_secrets(manager);
    ctl(manager, 0, "volume create notes_data");
    deploy(manager, &repository);
    query(manager, "create table notes (number int primary key)");
    let run = "run -d --name writer --network notes_default -e PGUSER=postgres -e PGPASSWORD=db \
               -e PGCONNECT_TIMEOUT=2 postgres sh -c";
    manager.must(&run.split(' ').chain([WRITER]).collect::<Vec<_>>());
    acknowledged(manager);
    for node in ["w1", "w2"] {
        ctl(manager, 0, &format!("volume move notes_data --to {node}"));
        assert_has_rows(manager, &acknowledged(manager));
    }

    let in_dump = acknowledged(manager);
    let dump = ctl(manager, 0, "volume backup notes_data").stdout;
    let in_files = acknowledged(manager);
    ctl(manager, 0, "volume backup notes_data --stop");
    assert_has_rows(manager, &acknowledged(manager));

    drop(cluster.workers.pop());
    ctl(manager, 0, "node rm --force w2");
    // This node still has the stale copy from the second move.
    ctl(manager, 0, "volume restore notes_data --force --node w1");
    assert_has_rows(manager, &in_files);
    acknowledged(manager);

    cluster.workers.clear();
    cluster.managers.clear();
    let mut fresh = Agent::on(cluster.switch.host(8), &[]);
    fresh.restart();
    fresh.import_packed("postgres");
    create_secrets(&fresh);
    let secrets = "--password-secret backup-password --credentials-secret backup-s3";
    ctl(&fresh, 0, &format!("volume restore notes_data --repository {repository} {secrets}"));
    deploy(&fresh, &repository);
    assert_has_rows(&fresh, &in_files);

    query(&fresh, "drop table notes");
    ctl(&fresh, 0, &format!("volume restore notes_data {} --force", dump.trim()));
    assert_has_rows(&fresh, &in_dump);
}
