//! Moving, exporting and importing volumes.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};

/// A service that appends to `/data/log`, also while it stops. It does not exit while `/data/gate`
/// exists.
const WRITER: &str = r#"
services:
  db:
    image: busybox
    command:
      - sh
      - -c
      - |
        trap 'while [ -e /data/gate ]; do sleep 0.1; done; echo stop >>/data/log; exit' TERM
        echo start >>/data/log
        while :; do echo $$((n += 1)) >>/data/log; sleep 0.1; done
    stop_grace_period: 5m
    volumes: ["data:/data", "wal:/wal"]
    deploy:
      placement:
        constraints: ["node.role == worker"]
volumes: {data: {}, wal: {}}
"#;

/// Runs a command line that needs no quoting and returns its output.
pub(crate) fn must(agent: &Agent, line: &str) -> String {
    agent.must(&Vec::from_iter(line.split(' ')))
}

pub(crate) fn assert_refused(agent: &Agent, line: &str, message: &str) {
    let output = agent.ctl(&Vec::from_iter(line.split(' ')));
    assert!(output.code != 0 && output.stderr.contains(message), "{line}: {output:?}");
}

/// Deploys the writer on `w1` of a cluster with two workers.
pub(crate) fn deploy_writer(cluster: &TestCluster) {
    let m1 = &cluster.managers[0];
    must(m1, "node update --availability pause w2");
    m1.must(&["stack", "deploy", "-c", &m1.file("writer.yaml", WRITER), "app"]);
    must(m1, "node update --availability active w2");
    wait_for_writes(&cluster.workers[0]);
}

pub(crate) fn data(agent: &Agent, file: &str) -> PathBuf {
    agent.dir().join("data/volumes/app_data/_data").join(file)
}

pub(crate) fn log(agent: &Agent) -> String {
    fs::read_to_string(data(agent, "log")).unwrap_or_default()
}

pub(crate) fn wait_for_writes(agent: &Agent) {
    let before = log(agent).len();
    let is_running = |log: &String| log.len() > before && !log.ends_with("stop\n");
    until("the service writes", || log(agent), is_running);
}

/// Checks that the service continues on `target` exactly where it stopped on `source`.
pub(crate) fn assert_moved(source: &Agent, target: &Agent) {
    wait_for_writes(target);
    let (old, new) = (log(source), log(target));
    assert!(
        old.ends_with("stop\n") && new.starts_with(&format!("{old}start\n")),
        "{old:?} {new:?}"
    );
}

pub(crate) fn wait_for_cleanup(agent: &Agent) {
    let names = || {
        let entries = fs::read_dir(agent.dir().join("data/volumes")).unwrap();
        Vec::from_iter(entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()))
    };
    until("staged copies are deleted", names, |all| {
        !all.iter().any(|name| name.starts_with(".staging"))
    });
}

#[test]
fn volumes_follow_move_drain_export_and_import() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_separate_files(1, 2);
    let (m1, w1, w2) = (&cluster.managers[0], &cluster.workers[0], &cluster.workers[1]);
    deploy_writer(&cluster);
    fs::write(data(w1, "file"), "original").unwrap();
    std::os::unix::fs::chown(data(w1, ""), Some(70), Some(70)).unwrap();

    assert_refused(m1, "volume move app_data --to m1", "does not meet node.role");
    assert_refused(m1, "volume move app_data --to w1", "already on node w1");
    must(w1, "run -d --name shell --network none -v app_wal:/wal busybox sleep 1000");
    assert_refused(m1, "volume move app_data --to w2", "in use by container shell");
    must(w1, "rm -f shell");
    wait_for_cleanup(w2);
    // The failed move may have restarted the writer, which ignores SIGTERM until it sets its trap.
    wait_for_writes(w1);

    assert!(must(m1, "volume move app_data --to w2").contains("Moved app_data, app_wal to w2"));
    assert_moved(w1, w2);
    must(m1, "node drain w2 --move-volumes");
    assert_moved(w2, w1);

    let archive = m1.dir().join("data.tar").display().to_string();
    must(m1, &format!("volume export app_data -o {archive}"));
    fs::write(data(w1, "file"), "changed").unwrap();
    let cut = format!("{archive}.cut");
    fs::write(&cut, &fs::read(&archive).unwrap()[..512]).unwrap();
    assert_refused(m1, &format!("volume import app_data {archive}"), "--force");
    assert_refused(m1, &format!("volume import --force app_data {cut}"), "truncated");
    assert_eq!(fs::read_to_string(data(w1, "file")).unwrap(), "changed");
    must(m1, &format!("volume import --force app_data {archive}"));
    assert_eq!(fs::read_to_string(data(w1, "file")).unwrap(), "original");
    assert_eq!(fs::metadata(data(w1, "")).unwrap().uid(), 70);
    wait_for_writes(w1);

    must(m1, &format!("volume import copy {archive}"));
    assert_eq!(
        must(m1, "run --rm --network none -v copy:/copy busybox cat /copy/file"),
        "original"
    );
}
