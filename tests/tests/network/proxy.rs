//! Tests for the userspace proxy, which serves container DNS and published ports on loopback and
//! keeps running without its agent.

#![allow(clippy::unwrap_used)]

use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use shoal_tests::bench_stats::{anonymous_kilobytes, processes};
use shoal_tests::traffic_generator::{Client, ClientMode};
use shoal_tests::{Agent, example, serial_guard, skip, until};

fn kill(pids: &[u32]) {
    for pid in pids {
        assert!(Command::new("kill").args(["-9", &pid.to_string()]).status().unwrap().success());
    }
}

fn status_of(pid: u32) -> String {
    std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap()
}

fn user_in(status: &str) -> u32 {
    let users = status.lines().find_map(|line| line.strip_prefix("Uid:\t")).unwrap();
    users.split('\t').next().unwrap().parse().unwrap()
}

fn deploy_hello(agent: &Agent) {
    agent.import_hello();
    let file = example("hello/compose.yml");
    agent.must(&["stack", "deploy", "-f", file.to_str().unwrap(), "--timeout", "60s"]);
}

#[test]
fn no_requests_lost_on_agent_stop_crash_or_upgrade() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut agent = Agent::start();
    deploy_hello(&agent);
    // Each request uses both loopback forwarding and DNS, because the container resolves the
    // counter every time.
    let client = Client::start(&agent.host, "127.0.0.1:8080/whoami", ClientMode::Reconnect);
    let mut before = agent.proxies();
    assert_eq!(before.len(), 1, "{}", agent.log());
    for is_upgraded in [false, true] {
        for signal in ["-9", "-TERM"] {
            if is_upgraded {
                agent.upgrade();
            }
            agent.kill(signal);
            sleep(Duration::from_millis(500));
            agent.restart();
            let is_next = |now: &Vec<u32>| now.len() == 1 && (*now != before) == is_upgraded;
            before = until(
                "exactly one proxy of the expected version is running",
                || agent.proxies(),
                is_next,
            );
        }
    }
    let seen = client.stop();
    // The threshold is low to tolerate a busy machine.
    assert!(seen.requests > 30, "{seen:?}");
    let unknown: Vec<&String> =
        seen.responses.iter().filter(|response| response.contains("null")).collect();
    assert!(unknown.is_empty(), "the counter was not found: {unknown:?}");
    let memory = anonymous_kilobytes(&before);
    assert!((1.0..=5120.0).contains(&memory), "{memory} kB");
    let status = status_of(before[0]);
    for expected in
        ["Gid:\t65530\t65530", "CapPrm:\t0000000000000000", "NoNewPrivs:\t1", "Seccomp:\t2"]
    {
        assert!(status.contains(expected), "{expected}: {status}");
    }

    // A proxy crash loses only the connections in flight.
    kill(&before);
    until(
        "a new proxy is serving",
        || agent.host.get_from_loopback(8080, "/health"),
        Option::is_some,
    );
    let after = agent.proxies();
    assert_ne!(after, before);
    // An attacker who could predict the proxy's UID could exhaust its per-user kernel limits.
    let users = [status, status_of(after[0])].map(|status| user_in(&status));
    assert!(users[0] != users[1] && users.iter().all(|user| *user > 65_536), "{users:?}");
    agent.must(&["stack", "rm", "hello"]);
}

#[test]
fn orphaned_proxy_exits_with_last_container() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut agent = Agent::start();
    deploy_hello(&agent);
    agent.kill("-9");
    let proxies = agent.proxies();
    // Longer than the proxy waits for an agent to reconnect.
    sleep(Duration::from_secs(11));
    assert_eq!(agent.proxies(), proxies, "the proxy should keep running while containers exist");
    assert!(agent.host.get_from_loopback(8080, "/whoami").is_some());
    kill(&processes(&["shoal-shim", agent.dir().to_str().unwrap()]));
    until("the proxy exits", || agent.proxies(), Vec::is_empty);
    agent.restart();
    let fetch_page = || agent.host.get_from_loopback(8080, "/whoami");
    until("the restarted agent restores the service", fetch_page, Option::is_some);
    agent.must(&["stack", "rm", "hello"]);
}

#[test]
fn ipv4_only_port_is_closed_on_ipv6() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let serve = ["busybox", "nc", "-ll", "-p", "80", "-e", "echo", "here"];
    let ports = ["-p", "0.0.0.0:8090:80", "-p", "8091:80"];
    agent.must(&[&["run", "-d", "--name", "web"][..], &ports, &serve].concat());
    let fetch = |address: &str, port: &str| {
        let mut command = agent.host.command("busybox");
        let response = command.args(["nc", "-w", "1", address, port]).output().unwrap();
        String::from_utf8(response.stdout).unwrap()
    };
    for (port, by_ipv6) in [("8090", ""), ("8091", "here\n")] {
        until("the port responds", || fetch("127.0.0.1", port), |response| response == "here\n");
        assert_eq!(fetch("::1", port), by_ipv6, "port {port}");
    }
    agent.must(&["rm", "-f", "web"]);
}
