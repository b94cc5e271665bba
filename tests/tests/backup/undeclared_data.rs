//! Backups of the data that a plain compose file does not name.

use std::fs::{self, File};

use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};

use super::volume_backups::{assert_fails, ctl};
use crate::volume::project::{DEPLOY, expect, expect_pending, write, write_file};

/// The image `db` has `VOLUME /var/lib/db/data`. Nothing is written to the volume of `idle`.
const COMPOSE: &str = "
x-base: &base {image: db, command: sleep 1000, network_mode: none, stop_grace_period: 0s}
services:
  anon: {<<: *base}
  idle: {<<: *base}
  nested: {<<: *base, volumes: ['data:/var/lib/db']}
  path: {<<: *base, image: busybox, volumes: ['/srv/db:/var/lib/db/data']}
volumes: {data: }
";
const FILE: &str = "/var/lib/db/data/rows";
const WRITERS: [&str; 3] = ["t_anon", "t_nested", "t_path"];

/// Sets a policy on the empty cluster, and deploys `compose`. Returns the repository and its key.
fn deploy(agent: &Agent, compose: &str) -> (String, String) {
    write_file(agent, "db/Dockerfile", "FROM busybox\nVOLUME /var/lib/db/data");
    ctl(agent, 0, "build -q -t db /srv/t/db");
    let repository = agent.dir().join("backups").display().to_string();
    fs::create_dir(&repository).unwrap();
    let key = ctl(agent, 0, &format!("backup policy set {repository}")).stdout;
    ctl(agent, 0, "backup run");

    write_file(agent, "compose.yml", compose);
    ctl(agent, 0, DEPLOY);
    (repository, key)
}

fn write_all(agent: &Agent, text: &str) {
    WRITERS.iter().for_each(|service| write(agent, service, FILE, text));
}

fn expect_all(agent: &Agent, text: &str) {
    WRITERS.iter().for_each(|service| expect(agent, service, FILE, text));
}

fn remove_with_data(agent: &Agent) {
    ctl(agent, 0, "stack rm -v --force t");
    fs::remove_dir_all(agent.host_path("/srv/db")).unwrap();
    fs::create_dir(agent.host_path("/srv/db")).unwrap();
}

#[test]
fn complete_backup_has_all_written_data_and_an_incomplete_one_holds_the_service() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_separate_files(1, 0);
    let m1 = &cluster.managers[0];
    deploy(m1, COMPOSE);
    let status = || m1.ctl(&["status"]).stdout;
    assert!(
        status().contains("0 volumes to") && status().contains("no backup yet"),
        "{}",
        status()
    );

    write_all(m1, "saved");
    let backup = ctl(m1, 0, "stack backup t");
    assert!(backup.stderr.contains("to which nothing was written"), "{backup:?}");
    assert!(status().contains("3 volumes to") && !status().contains("yet"), "{}", status());
    remove_with_data(m1);
    ctl(m1, 0, "stack restore t --force");
    expect_all(m1, "saved");

    // A path without a snapshot exceeds the limit.
    write_file(m1, "compose.yml", &COMPOSE.replace("/srv/db:", "/srv/media:"));
    fs::create_dir(m1.host_path("/srv/media")).unwrap();
    File::create(m1.host_path("/srv/media/film")).unwrap().set_len(11 << 30).unwrap();
    ctl(m1, 0, &format!("{DEPLOY} --accept other-data"));
    let reason = "a path above 10 GiB needs";
    assert_fails(m1, "stack backup t", reason);
    let listed = ctl(m1, 0, "backup ls t");
    assert!(
        listed.stdout.contains("incomplete (t)") && listed.stderr.contains(reason),
        "{listed:?}"
    );
    assert!(status().contains(reason), "{}", status());

    remove_with_data(m1);
    fs::remove_file(m1.host_path("/srv/media/film")).unwrap();
    assert_fails(m1, "stack restore t --force", "ctl volume reset /srv/media");
    expect(m1, "t_anon", FILE, "saved");
    expect_pending(m1, "t_path", &["lacks the data", "ctl volume reset /srv/media"]);
    ctl(m1, 0, "volume reset /srv/media --force");
    expect(m1, "t_path", FILE, "");
}

#[test]
#[ignore = "make acceptance"]
fn anonymous_volumes_reach_clones_drills_and_a_restored_cluster() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::with_separate_files(1, 0);
    let m1 = &cluster.managers[0];
    let replicated = "  many: {<<: *base, deploy: {replicas: 2}}\n  \
                      each: {<<: *base, deploy: {mode: global}}\nvolumes:";
    let (repository, key) = deploy(m1, &COMPOSE.replace("\nvolumes:", &format!("\n{replicated}")));
    let replicas = [("t_many.1", "first"), ("t_many.2", "second"), ("t_each", "global")];
    replicas.iter().for_each(|(task, text)| write(m1, task, FILE, text));
    let expect_saved = |agent: &Agent| {
        expect_all(agent, "saved");
        replicas.iter().for_each(|(task, text)| expect(agent, task, FILE, text));
    };
    write_all(m1, "saved");
    ctl(m1, 0, "backup run");
    write_all(m1, "newer");

    for (options, text) in [("", "newer"), (" --from-backup", "saved")] {
        ctl(m1, 0, &format!("stack clone t copy --start{options}"));
        expect(m1, "copy_anon", FILE, text);
        expect(m1, "copy_many.2", FILE, "second");
        expect(m1, "copy_each", FILE, "global");
        write(m1, "copy_anon", FILE, "clone");
        ctl(m1, 0, "stack rm -v --force copy");
        expect(m1, "t_anon", FILE, "newer");
    }
    ctl(m1, 0, "stack restore t --force");
    expect_saved(m1);

    let mut spare = Agent::on(cluster.switch.host(9), &["--name", "spare"]);
    spare.separate_files();
    spare.restart();
    let key = spare.file("key", &key);
    ctl(&spare, 0, &format!("cluster restore {repository} --recovery-key-file {key}"));
    ctl(&spare, 0, "cluster drill");
    expect_saved(&spare);
    write_all(&spare, "drill");
    write(&spare, "t_idle", FILE, "drill");

    cluster.managers[0].kill("-9");
    ctl(&spare, 0, "cluster resume");
    expect_saved(&spare);
    expect(&spare, "t_idle", FILE, "");
    until("a backup is complete", || spare.ctl(&["backup", "run"]), |done| done.code == 0);
}
