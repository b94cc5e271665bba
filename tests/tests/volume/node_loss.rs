//! Services wait for their data when its node is drained, cut off, removed or restored.

use std::fs;

use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};

use super::project::*;

/// Starts `t_db` on a named volume and `t_host` on a host path, both on w1. m1 has an older volume
/// of the same name.
fn cluster_with_data_on_worker() -> TestCluster {
    let cluster = TestCluster::with_separate_files(1, 1);
    let m1 = &cluster.managers[0];
    compose(m1, &[("db", 1, "data:/d"), ("host", 1, "/srv/db:/d")], "data: {}");
    ctl(m1, "node update --availability pause m1");
    assert_mentions(&ctl(m1, DEPLOY), &["has the data: /srv/db (t_host), t_data (t_db)"]);
    ctl(m1, "node update --availability active m1");
    write(m1, "t_db", "/d/f", "live");
    write(m1, "t_host", "/d/f", "live");
    expect_listed(m1, "t_data w1 current t_db");
    expect_listed(m1, "/srv/db w1 current t_host");
    m1.must(&["run", "--rm", "-v", "t_data:/d", "busybox", "sh", "-c", "printf old >/d/f"]);
    cluster
}

fn expect_live_data(m1: &Agent) {
    expect(m1, "t_db", "/d/f", "live");
    expect(m1, "t_host", "/d/f", "live");
}

fn expect_waiting(m1: &Agent) {
    expect_pending(m1, "t_db", &["t_data", "w1"]);
    expect_pending(m1, "t_host", &["/srv/db", "w1"]);
    assert!(!m1.host_path("/srv/db").exists());
}

/// Stops an agent and deletes its cluster membership, but not its volumes.
fn reset_membership(agent: &mut Agent) {
    agent.kill("-9");
    let mut remove = std::process::Command::new("rm");
    remove.current_dir(agent.dir().join("data")).args(["-rf", "identity", "node", "raft", "ca"]);
    assert!(remove.status().unwrap().success());
}

#[test]
fn routine_commands_keep_services_on_their_data() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = cluster_with_data_on_worker();
    let (m1, w1) = (&cluster.managers[0], &cluster.workers[0]);
    ctl(m1, "service scale t_db=0 t_host=0");
    let containers = || ctl(w1, "volume ls --format {{.Links}}").stdout;
    until("no container uses the volume", containers, |count| count == "0\n");
    refused(w1, "volume rm t_data", &["t_db", "--force"]);
    assert_eq!(ctl(w1, "volume prune -af").stdout, "Total reclaimed space: 0B\n");
    ctl(m1, "service scale t_db=1 t_host=1");
    expect_live_data(m1);

    refused(m1, "stack rm -v t", &["volume t_data on w1, used by t_db", "--force"]);
    ctl(m1, "stack rm t");
    ctl(m1, DEPLOY);
    expect_live_data(m1);

    for drain in ["node drain w1", "node update --availability drain w1"] {
        refused(m1, drain, &["t_data", "/srv/db", "t_db", "t_host", "--force"]);
    }
    ctl(m1, "node drain --force w1");
    expect_waiting(m1);
    ctl(m1, "node update --availability active w1");
    expect_live_data(m1);

    // A constraint alone does not switch to the other node's copy.
    ctl(m1, "service update -d --constraint-add node.hostname==m1 t_db");
    expect_pending(m1, "t_db", &["t_data", "w1", "different copy"]);
    ctl(m1, "volume adopt t_data --node m1");
    expect(m1, "t_db", "/d/f", "old");
    expect_listed(m1, "t_data w1 stale");
    let preview = || w1.ctl(&["volume", "prune", "--filter", "stale=true"]).stderr;
    until("the worker warns about its stale copy", preview, |text| text.contains("the only one"));
    refused(w1, "volume rm t_data", &["may be the only one", "--force"]);

    ctl(m1, "stack rm -v --force t");
    assert_eq!(ctl(w1, "volume ls -q").stdout, "");
    ctl(m1, DEPLOY);
    expect(m1, "t_db", "/d/f", "");
    expect(m1, "t_host", "/d/f", "live");
}

#[test]
fn services_wait_for_a_lost_node_and_for_missing_data() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = cluster_with_data_on_worker();
    let (m1, w1) = (&cluster.managers[0], &mut cluster.workers[0]);
    cluster.switch.plug(2, false);
    expect_node(m1, "w1", "Down");
    expect_waiting(m1);
    expect_listed(m1, "t_data w1 unreachable t_db");

    refused(m1, "node rm w1", &["t_data", "/srv/db", "t_db", "t_host", "--force"]);
    ctl(m1, "node rm --force w1");
    expect_listed(m1, "t_data w1 node removed t_db");
    expect_waiting(m1);

    reset_membership(w1);
    cluster.switch.plug(2, true);
    // An ARP lookup that began during the outage can still fail, and a join is not retried.
    let ping = ["ping", "-c1", "-W1", m1.host.address()];
    let ping = || w1.host.command("busybox").args(ping).output().unwrap();
    until("the worker reaches the manager", ping, |output| output.status.success());
    w1.restart_worker();
    expect_node(m1, "w1", "Ready");
    ctl(m1, "node reclaim w1");
    expect_live_data(m1);

    // The node comes back without its data disk.
    ctl(m1, "service scale t_db=0 t_host=0");
    until("the tasks have stopped", || m1.running("t"), Vec::is_empty);
    w1.kill("-TERM");
    fs::rename(w1.dir().join("data/volumes"), w1.dir().join("unmounted")).unwrap();
    fs::rename(w1.host_path("/srv/db"), w1.host_path("/srv/unmounted")).unwrap();
    w1.restart_worker();
    expect_listed(m1, "t_data w1 missing t_db");
    ctl(m1, "service scale -d t_db=1 t_host=1");
    expect_pending(m1, "t_db", &["t_data", "missing"]);
    let tasks = || ctl(m1, "service ps --no-trunc t_host").stdout;
    until("the missing path is reported", tasks, |tasks| tasks.contains("volume reset"));
    assert!(m1.running("t").is_empty() && !w1.host_path("/srv/db").exists());

    refused(m1, "volume reset t_data", &["volume t_data", "--force"]);
    ctl(m1, "volume reset --force t_data");
    ctl(m1, "volume reset --force /srv/db");
    expect(m1, "t_db", "/d/f", "");
    expect(m1, "t_host", "/d/f", "");
}

#[test]
fn restored_manager_regains_its_data_without_a_deploy() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::with_separate_files(1, 0);
    let m1 = &mut cluster.managers[0];
    write_file(m1, "conf", "setting");
    let services = [("db", 1, "data:/d"), ("host", 1, "./uploads:/d"), ("web", 1, "./conf:/c:ro")];
    compose(m1, &services, "data: {}");
    ctl(m1, DEPLOY);
    write(m1, "t_db", "/d/f", "live");
    write(m1, "t_host", "/d/f", "live");
    expect_listed(m1, "t_data m1 current t_db");
    expect_listed(m1, "/srv/t/uploads m1 current t_host");
    let key = m1.back_up_cluster("/srv/backup");

    reset_membership(m1);
    m1.set_flags(&["--name", "m1", "--restore", "/srv/backup", "--recovery-key", &key]);
    m1.restart();
    // The former node is unknown until it times out.
    let state = ctl(m1, "node inspect -f {{.Status.State}} m1").stdout;
    assert!(["unknown", "down"].contains(&state.trim()), "{state}");
    assert_eq!(ctl(m1, "service ls -f name=t_db --format {{.Replicas}}").stdout, "0/1\n");
    expect_pending(m1, "t_host", &["/srv/t/uploads", "m1"]);
    let id = ctl(m1, "node inspect -f {{.ID}} self").stdout;
    ctl(m1, &format!("node reclaim {id}"));
    expect_node(m1, "m1", "Ready");
    expect_live_data(m1);
    expect(m1, "t_web", "/c", "setting");
}
