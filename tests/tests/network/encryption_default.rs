//! Clusters encrypt the traffic between their nodes without a setting.

use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::{env, fs};

use shoal_core::store::Change;
use shoal_manager::state_file::{self, Backup};
use shoal_tests::{Agent, Output, Switch, TestCluster, serial_guard, skip, until};

use super::encryption::fixture::{Capture, Connection, Container, create_network, mode};

/// Gives the agent a `PATH` without wireguard-go, and returns a function that installs the program.
fn hide_wireguard_go(agent: &mut Agent) -> impl Fn() + use<> {
    let bin = agent.dir().join("bin");
    fs::create_dir(&bin).unwrap();
    agent.set_environment(&[("PATH", bin.to_str().unwrap())]);
    let link = move |programs: &[PathBuf]| {
        for program in programs {
            // The first directory that has a name wins.
            let _ = symlink(program, bin.join(program.file_name().unwrap()));
        }
    };

    let path = env::var_os("PATH").unwrap();
    let entries = env::split_paths(&path).flat_map(fs::read_dir).flatten().flatten();
    let (hidden, others): (Vec<PathBuf>, Vec<PathBuf>) = entries
        .map(|entry| entry.path())
        .partition(|program| program.ends_with("wireguard") || program.ends_with("wireguard-go"));
    link(&others);
    move || link(&hidden)
}

fn expect_refusal(joiner: &Agent, reason: &str) {
    let refused = Output::of(&mut joiner.command());
    for text in [reason, "wireguard-go", "--encryption off"] {
        assert!(refused.code == 1 && refused.stderr.contains(text), "{refused:#?}");
    }
}

fn expect_no_plaintext(cluster: &TestCluster) {
    let manager = &cluster.managers[0];
    create_network(manager);
    let capture = Capture::start(cluster);
    let [here, there] = [manager, &cluster.workers[0]].map(Container::run);
    Connection::open(&here.namespace, &there);
    assert!(!capture.has_marker(&manager.host), "plaintext has crossed the switch");
}

#[test]
fn single_node_needs_no_wireguard_and_the_first_join_checks_for_it() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let switch = Switch::new();
    let mut founder = Agent::on(switch.host(1), &["--name", "m1"]);
    let install_on_founder = hide_wireguard_go(&mut founder);
    founder.restart_with_defaults();
    founder.import_busybox();
    let mut cluster = TestCluster { switch, managers: vec![founder], workers: Vec::new() };
    let founder = &cluster.managers[0];
    cluster.deploy(founder, 1);
    assert!(!founder.must(&["status"]).contains("WireGuard"));

    let mut joiner = cluster.joining(2, "w1", "worker", &[]);
    let install_on_joiner = hide_wireguard_go(&mut joiner);
    if !founder.must(&["node", "inspect", "--format", "api", "m1"]).contains("KIND_KERNEL") {
        expect_refusal(&joiner, "node m1 has no WireGuard");
        install_on_founder();
        let _ = founder.ctl(&["node", "check"]);
        expect_refusal(&joiner, "this host has no WireGuard");
        install_on_joiner();
    }
    joiner.restart_worker();
    joiner.import_busybox();
    cluster.workers.push(joiner);
    cluster.wait_until_healthy();
    expect_no_plaintext(&cluster);
}

#[test]
#[ignore = "make acceptance"]
fn upgraded_cluster_turns_encryption_on_by_itself() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(1, 1);
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("backup").display().to_string();
    let key = cluster.managers[0].back_up_cluster(&file).parse().unwrap();

    // Release 0.3 stored no setting if the first node's kernel lacked WireGuard.
    let backup = Backup::open_exported(&fs::read(&file).unwrap(), None, Some(&key));
    let mut store = backup.unwrap().store;
    let mut old = (**store.cluster().unwrap()).clone();
    old.state.protocol = 11;
    old.state.encryption = None;
    let change = Change::Put { expected: old.meta.version, object: old.into() };
    store.apply(store.version() + 1, vec![change]).unwrap();
    fs::write(&file, state_file::encode(&store)).unwrap();

    cluster.managers.clear();
    let host = cluster.switch.host(1);
    host.announce();
    cluster.managers.push(Agent::on(host, &["--name", "m2", "--restore", &file]));
    cluster.managers[0].restart();
    let manager = &cluster.managers[0];
    manager.import_busybox();
    manager.must(&["cluster", "resume"]);
    let status = || manager.ctl(&["status"]).stdout;
    until("the lost node is an obstacle", status, |text| text.contains("traffic_unencrypted"));

    manager.must(&["node", "rm", "--force", "m1"]);
    until("encryption is on", || mode(manager), |mode| mode == "ON");
    until("the alert has ended", status, |text| !text.contains("traffic_unencrypted"));
    expect_no_plaintext(&cluster);
}
