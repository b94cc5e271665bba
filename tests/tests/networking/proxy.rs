//! What serves packets in user space: names of containers, and published ports on loopback. It goes on without
//! its agent.

#![allow(clippy::unwrap_used)]

use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use shoal_tests::bench_stats::{processes, written_kilobytes};
use shoal_tests::client::{Client, Manner};
use shoal_tests::{Agent, example, skip, turn, until};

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
fn no_request_is_lost_while_agents_stop_crash_and_are_upgraded() {
    let _turn = turn();
    if skip() {
        return;
    }
    let mut agent = Agent::start();
    deploy_hello(&agent);
    // By loopback to a container, which looks up the counter's name and connects to it for each request.
    let client = Client::start(&agent.host, "127.0.0.1:8080/whoami", Manner::Anew);
    let mut before = agent.proxies();
    assert_eq!(before.len(), 1, "{}", agent.log());
    for is_upgraded in [false, true] {
        for signal in ["-9", "-TERM"] {
            if is_upgraded {
                agent.upgrade();
            }
            agent.end(signal);
            sleep(Duration::from_millis(500));
            agent.restart();
            let is_next = |now: &Vec<u32>| now.len() == 1 && (*now != before) == is_upgraded;
            before = until("one serves", || agent.proxies(), is_next);
        }
    }
    let seen = client.stop();
    // On a busy machine there are fewer than it could make.
    assert!(seen.requests > 30, "{seen:?}");
    let unknown: Vec<&String> = seen.answers.iter().filter(|one| one.contains("null")).collect();
    assert!(unknown.is_empty(), "the counter was not found: {unknown:?}");
    let memory = written_kilobytes(&before);
    assert!((1.0..=5120.0).contains(&memory), "{memory} kB");
    let status = status_of(before[0]);
    for right in
        ["Gid:\t65530\t65530", "CapPrm:\t0000000000000000", "NoNewPrivs:\t1", "Seccomp:\t2"]
    {
        assert!(status.contains(right), "{right}: {status}");
    }

    // What only a crash of its own can cost is what it carries just then.
    kill(&before);
    until("another one serves", || agent.host.get_from_loopback(8080, "/health"), Option::is_some);
    let after = agent.proxies();
    assert_ne!(after, before);
    // Whoever knew its number could use up what the kernel counts for that.
    let users = [status, status_of(after[0])].map(|status| user_in(&status));
    assert!(users[0] != users[1] && users.iter().all(|user| *user > 65_536), "{users:?}");
    agent.must(&["stack", "rm", "hello"]);
}

#[test]
fn it_ends_with_the_last_container_when_no_agent_comes() {
    let _turn = turn();
    if skip() {
        return;
    }
    let mut agent = Agent::start();
    deploy_hello(&agent);
    agent.end("-9");
    let proxies = agent.proxies();
    // Longer than it waits for an agent.
    sleep(Duration::from_secs(11));
    assert_eq!(agent.proxies(), proxies, "containers need it");
    assert!(agent.host.get_from_loopback(8080, "/whoami").is_some());
    kill(&processes(&["shoal-shim", agent.dir().to_str().unwrap()]));
    until("it ends by itself", || agent.proxies(), Vec::is_empty);
    agent.restart();
    let answers = || agent.host.get_from_loopback(8080, "/whoami");
    until("the next agent brings all back", answers, Option::is_some);
    agent.must(&["stack", "rm", "hello"]);
}

#[test]
fn a_port_at_the_addresses_of_one_family_is_closed_at_the_others() {
    let _turn = turn();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let serve = ["busybox", "nc", "-ll", "-p", "80", "-e", "echo", "here"];
    let ports = ["-p", "0.0.0.0:8090:80", "-p", "8091:80"];
    agent.must(&[&["run", "-d", "--name", "web"][..], &ports, &serve].concat());
    let ask = |address: &str, port: &str| {
        let mut command = agent.host.command("busybox");
        let answer = command.args(["nc", "-w", "1", address, port]).output().unwrap();
        String::from_utf8(answer.stdout).unwrap()
    };
    for (port, by_ipv6) in [("8090", ""), ("8091", "here\n")] {
        until("it is served", || ask("127.0.0.1", port), |answer| answer == "here\n");
        assert_eq!(ask("::1", port), by_ipv6, "port {port}");
    }
    agent.must(&["rm", "-f", "web"]);
}
