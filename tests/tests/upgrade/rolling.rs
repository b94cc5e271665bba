//! Upgrades a loaded five-node cluster, node by node, from the binaries in `SHOAL_UPGRADE_FROM`.

#![allow(clippy::print_stdout)] // A failure shows the steps so far.

use std::time::Duration;

use shoal_core::rules::settings::NODE_DOWN_AFTER;
use shoal_tests::traffic_generator::Client;
use shoal_tests::{Agent, Host, TestCluster, serial_guard, timeout_multiplier, until};

use super::load::{Load, client_container};
use super::mixed_cluster::MixedCluster;
use super::mixed_cluster::Release::{self, New, Old};
use super::must;

/// How long each agent stays stopped after its node would be down without an announcement.
const EXTRA_DOWNTIME: Duration = Duration::from_secs(3);

/// Nodes 0 to 2 are the managers, and node 0 is the first leader.
#[derive(Debug, Clone, Copy)]
enum Step {
    Upgrade(usize),
    Elect(usize),
}
use Step::{Elect, Upgrade};

/// The leader changes to the new release and back.
#[test]
#[ignore = "make test-upgrade"]
fn managers_first_fails_no_request_and_restarts_no_container() {
    let _turn = serial_guard();
    let steps = [Upgrade(1), Elect(1), Elect(0), Upgrade(2), Upgrade(0), Upgrade(3), Upgrade(4)];
    run(MixedCluster::start(3, 2), &steps);
}

/// The order of `ctl cluster upgrade`: workers, followers, and then the leader.
#[test]
#[ignore = "make test-upgrade"]
fn workers_first_with_autolock_fails_no_request_and_restarts_no_container() {
    let _turn = serial_guard();
    let mut cluster = MixedCluster::start(3, 2);
    cluster.enable_autolock();
    run(cluster, &[Upgrade(3), Upgrade(4), Upgrade(1), Upgrade(2), Upgrade(0)]);
}

fn run(mut cluster: MixedCluster, steps: &[Step]) {
    let down_after = NODE_DOWN_AFTER * timeout_multiplier();
    must(
        cluster.agent(0),
        &format!("cluster update --encryption on --node-down-after {down_after:?}"),
    );
    for agent in cluster.nodes.agents() {
        agent.import_packed("python");
        must(agent, "run -d --name single --hostname single busybox sleep 10000");
    }
    deploy(&cluster, Old, 0);
    let mut snapshots = vec![back_up(&cluster, Old, 0)];
    let mut load = Load::start(&cluster.nodes);
    let before = processes(&cluster.nodes);

    for (revision, step) in (1..).zip(steps) {
        println!(
            "step {revision}: {step:?} among {:?}, leader {}",
            cluster.releases,
            cluster.leader()
        );
        let (Upgrade(node) | Elect(node)) = *step;
        let clients = load.port_clients(cluster.agent(node));
        match step {
            Upgrade(_) => {
                cluster.stop(node);
                std::thread::sleep(down_after + EXTRA_DOWNTIME);
                cluster.upgrade(node);
            }
            Elect(_) => cluster.elect(node),
        }
        load.check();
        let ctl = [Old, New][revision % 2];
        deploy(&cluster, ctl, revision);
        for report in clients.map(Client::stop) {
            assert!(report.requests > 10 && report.closed == 0, "{report:?}");
        }
        snapshots.push(back_up(&cluster, ctl, revision));
        check_every_manager(&cluster.nodes, revision);
        load.check();
        assert_eq!(processes(&cluster.nodes), before);
    }

    let first = cluster.agent(0);
    until("there is no alert", || first.ctl(&["status"]), |status| status.code == 0);
    // The containers still have the shims of the old version.
    for agent in cluster.nodes.agents() {
        assert_eq!(must(agent, &format!("logs --tail 1 {}", client_container(agent))), "ok\n");
        assert_eq!(must(agent, "exec single echo hello"), "hello\n");
    }
    must(first, "stack rollback --to 1 shop");
    load.check();
    assert_eq!(processes(&cluster.nodes), before);
    drop(load);

    for (revision, snapshot) in snapshots.iter().enumerate().step_by(2) {
        must(first, &format!("volume restore --force shop_data {snapshot}"));
        let read = || first.ctl(&["exec", "shop_db", "cat", "/data/revision"]);
        until("the snapshot is restored", read, |read| read.stdout == format!("{revision}\n"));
    }
    must(first, "stack rm shop");
    check_flush(&mut cluster.nodes.workers[0], &cluster.nodes.switch.host(51));
    for agent in cluster.nodes.agents() {
        must(agent, "kill single");
        assert_eq!(must(agent, "wait single"), "137\n");
    }
}

/// Replaces the task of `api` on every node. The managers take turns at receiving the deploy.
fn deploy(cluster: &MixedCluster, ctl: Release, revision: usize) {
    let (files, via) = (cluster.agent(0), cluster.agent(revision % 3));
    let repository = files.dir().join("backups");
    std::fs::create_dir_all(&repository).unwrap();
    let _ =
        files.file(".env", &format!("REVISION={revision}\nREPOSITORY={}", repository.display()));
    let _ = files.file("app.py", include_str!("../ingress/app.py"));
    let _ = files.file("key", "password");
    let file = files.file("shop.yml", include_str!("rolling.yml"));
    ctl.must(via, &format!("stack deploy -f {file} --timeout 2m shop"));
    let tasks = via.running("shop").into_iter().filter(|(.., name)| name.starts_with("shop_api"));
    assert_eq!(tasks.count(), 5);
    assert!(ctl.must(via, "service inspect shop_api").contains(&format!("REVISION={revision}")));
}

/// Writes `revision` to the volume, and returns the ID of a new snapshot.
fn back_up(cluster: &MixedCluster, ctl: Release, revision: usize) -> String {
    let via = cluster.agent(revision % 3);
    ctl.must(via, &format!("exec shop_db sh -c 'echo {revision} >/data/revision'"));
    ctl.must(via, &format!("cluster backup {revision}.backup"));
    ctl.must(via, "volume backup shop_data").trim().to_owned()
}

/// Writes, and reads from all nodes, through every manager with both releases of `ctl`.
fn check_every_manager(cluster: &TestCluster, revision: usize) {
    for (number, manager) in cluster.managers.iter().enumerate() {
        for ctl in [Old, New] {
            ctl.must(manager, &format!("node update --label-add {ctl:?}={revision}.{number} w1"));
            // A node may still be reconnecting.
            let logs = || ctl.ctl(manager, "service logs --tail 1 shop_client");
            until("all nodes send logs", logs, |logs| {
                logs.code == 0 && logs.stdout.lines().count() == 5
            });
        }
    }
}

/// Checks that a firewall flush does not open a container that the old version has started.
fn check_flush(agent: &mut Agent, outside: &Host) {
    let address = must(agent, "exec single hostname -i").trim().to_owned();
    let _ = outside.run("ip", &["route", "add", &address, "via", agent.host.address()]);
    agent.kill("-9");
    let _ = agent.host.run("nft", &["flush", "ruleset"]);
    let replies = |host: &Host| {
        host.run("busybox", &["ping", "-c", "1", "-W", "1", &address]).contains(" 0% packet loss")
    };
    assert!(replies(&agent.host) && !replies(outside));
    agent.restart_worker();
}

/// Describes the processes that must survive the upgrade.
fn processes(cluster: &TestCluster) -> Vec<String> {
    let mut tasks = cluster.managers[0].running("shop");
    tasks.retain(|(.., name)| !name.starts_with("shop_api"));
    assert_eq!(tasks.len(), 11, "{tasks:?}");
    let single = |agent| must(agent, "inspect -f {{.State.Pid}} single");
    cluster.agents().into_iter().map(single).chain([format!("{tasks:?}")]).collect()
}
