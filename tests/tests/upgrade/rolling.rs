//! Upgrades a loaded five-node cluster, node by node, from the binaries in `SHOAL_UPGRADE_FROM`.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use shoal_core::settings::NODE_DOWN_AFTER;
use shoal_proto::PROTOCOL_VERSION;
use shoal_tests::connectivity::get;
use shoal_tests::traffic_generator::{Client, ClientMode};
use shoal_tests::{
    Agent, Host, Output, TestCluster, binary, serial_guard, timeout_multiplier, until,
};

use super::must;
use crate::ingress::{Curl, deploy, internal_ca};

/// How long each agent stays stopped after its node would be down without an announcement.
const EXTRA_DOWNTIME: Duration = Duration::from_secs(3);

#[test]
#[ignore = "make test-upgrade"]
fn no_request_fails_and_no_container_restarts() {
    let _turn = serial_guard();
    let old = PathBuf::from(std::env::var_os("SHOAL_UPGRADE_FROM").expect("run make test-upgrade"));
    let mut cluster =
        TestCluster::start_prepared(3, 2, &[], |agent| agent.set_program(old.join("agent")));
    let down_after = NODE_DOWN_AFTER * timeout_multiplier();
    must(&cluster.managers[0], &format!("cluster update --node-down-after {down_after:?}"));
    cluster.agents().iter().for_each(|agent| agent.import_packed("python"));
    let (outside, first) = (cluster.switch.host(50), &cluster.managers[0]);
    deploy(first, "shop", include_str!("rolling.yml"));
    must(
        first,
        "service create --name probe --mode global --stop-grace-period 0s --update-monitor 0s \
                 --update-parallelism 0 busybox sleep 10000",
    );

    let ca = internal_ca(first);
    let mut https = outside.command("python3");
    https.args(["-c", include_str!("../ingress/client.py"), &ca]);
    for agent in cluster.agents() {
        let target = format!("{}:8080", agent.host.address());
        Curl { from: &outside, to: &agent.host, ca: &ca }.expect("https://shop.lan/", "HTTP/2 200");
        until("the port is open", || get(&outside, &format!("http://{target}/")), Option::is_some);
        https.arg(agent.host.address());
        must(agent, &format!("exec {} touch /start", client_container(agent)));
        must(agent, "run -d --name single --hostname single busybox sleep 10000");
    }
    let mut https = https.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut reports = BufReader::new(https.stdout.take().unwrap()).lines();
    let before = processes(&cluster);

    // This order has a new worker under an old leader, a leader's restart among mixed managers, and
    // an old worker under a new leader.
    let leader = cluster.leader(first).unwrap();
    for (step, index) in [3, (leader + 1) % 3, leader, (leader + 2) % 3, 4].into_iter().enumerate()
    {
        let agent = cluster.managers.iter_mut().chain(&mut cluster.workers).nth(index).unwrap();
        let clients = [
            Client::start(
                &outside,
                &format!("{}:8080", agent.host.address()),
                ClientMode::ReconnectLongTimeout,
            ),
            // Loopback connections use the node's proxy process.
            Client::start(&agent.host, "127.0.0.1:8080", ClientMode::KeepAlive),
        ];
        agent.kill("-TERM");
        std::thread::sleep(down_after + EXTRA_DOWNTIME);
        agent.set_program(binary("agent"));
        agent.restart_worker();
        cluster.wait_until_healthy();
        check_control_plane(&cluster, &old.join("ctl"), step);
        for report in clients.map(Client::stop) {
            assert!(report.requests > 10 && report.closed == 0, "step {step}: {report:?}");
        }
        // The write fails if the client has exited, but its report is still readable.
        let _ = writeln!(https.stdin.as_ref().unwrap());
        assert_eq!(reports.next().unwrap().unwrap(), "ok", "step {step}");
        assert_eq!(processes(&cluster), before, "step {step}");
    }

    assert!(https.wait().unwrap().success());
    let (first, activated) = (&cluster.managers[0], format!("(protocol {PROTOCOL_VERSION})\n"));
    until(
        "the upgrade is complete",
        || first.ctl(&["status"]),
        |status| status.code == 0 && status.stdout.contains(&activated),
    );
    // The containers still have the shims of the old version.
    for agent in cluster.agents() {
        assert_eq!(must(agent, &format!("logs --tail 1 {}", client_container(agent))), "ok\n");
        assert_eq!(must(agent, "exec single echo hello"), "hello\n");
    }
    must(first, "stack rm shop");
    check_flush(&mut cluster.workers[0], &outside);
    for agent in cluster.agents() {
        must(agent, "kill single");
        assert_eq!(must(agent, "wait single"), "137\n");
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

fn client_container(agent: &Agent) -> String {
    must(agent, "ps -q --filter name=shop_client").trim().to_owned()
}

/// Describes the processes that must survive the upgrade.
fn processes(cluster: &TestCluster) -> Vec<String> {
    let tasks = cluster.managers[0].running("shop");
    assert_eq!(tasks.len(), 10, "{tasks:?}");
    let single = |agent| must(agent, "inspect -f {{.State.Pid}} single");
    cluster.agents().into_iter().map(single).chain([format!("{tasks:?}")]).collect()
}

/// Replaces a task on every node, and writes through every manager with both versions of `ctl`.
fn check_control_plane(cluster: &TestCluster, old_ctl: &Path, step: usize) {
    must(&cluster.managers[step % 3], &format!("service update --env STEP={step} probe"));
    for (number, manager) in cluster.managers.iter().enumerate() {
        let host = format!("unix://{}", manager.socket().display());
        let label = format!("step={step}.{number}");
        for (ctl, node) in [(old_ctl, "w1"), (binary("ctl").as_path(), "w2")] {
            let args = ["--host", &host, "node", "update", "--label-add", &label, node];
            let output = Output::of(Command::new(ctl).args(args));
            assert_eq!(output.code, 0, "{}: {output:?}", ctl.display());
        }
    }
}
