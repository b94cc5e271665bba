//! Planned operations keep data and finish before their command exits: stop, start and drain.

use shoal_tests::{TestCluster, serial_guard, skip};

use super::project::*;

#[test]
fn stopped_stack_keeps_replicas_data_and_logs_across_a_reboot() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::with_separate_files(1, 0);
    let m1 = &mut cluster.managers[0];
    compose(m1, &[("db", 1, "data:/d, /anonymous"), ("web", 2, "")], "data: {}");
    ctl(m1, DEPLOY);
    let files = ["/d/f", "/anonymous/f", "/f"];
    files.iter().for_each(|path| write(m1, "t_db", path, "kept"));
    m1.must(&["exec", "t_db", "sh", "-c", "echo earlier >/proc/1/fd/1"]);

    ctl(m1, "stack stop t");
    assert_eq!(ctl(m1, "ps -q").stdout, "");
    m1.reboot();
    expect_node(m1, "m1", "Ready");
    ctl(m1, "system prune --force --volumes");
    assert!(ctl(m1, "stack ls").stdout.contains("stopped"));
    assert!(ctl(m1, "service ls").stdout.contains("0/2 (stopped)"));
    assert!(ctl(m1, "status").stdout.contains("2 stopped"));
    assert_mentions(&ctl(m1, "service scale t_web=3"), &["is stopped"]);
    assert_eq!(m1.running("t").len(), 0);

    ctl(m1, "stack start -d t");
    ctl(m1, "stack restart t");
    assert_eq!(m1.running("t").len(), 4);
    ctl(m1, "service stop t_db");
    assert!(ctl(m1, "stack logs t").stdout.contains("earlier"));
    ctl(m1, DEPLOY);
    files.iter().for_each(|path| expect(m1, "t_db", path, "kept"));
}

#[test]
fn drain_waits_for_replacements_or_names_what_remains() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_separate_files(1, 1);
    let (m1, w1) = (&cluster.managers[0], &cluster.workers[0]);
    compose(m1, &[("web", 2, "")], "");
    ctl(m1, "node update --availability pause m1");
    ctl(m1, DEPLOY);
    ctl(m1, "node update --availability active m1");
    assert!(ctl(m1, "status").stdout.contains("all 2 replicas of t_web are on node w1"));

    ctl(m1, "node drain w1 --move-volumes");
    assert_eq!((m1.running("t").len(), ctl(w1, "ps -q").stdout.as_str()), (2, ""));
    for _ in 0..2 {
        refused(m1, "node drain m1 --timeout 1ms", &["timed out", "t_web.1", "t_web.2"]);
    }
}
