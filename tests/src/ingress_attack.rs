//! Attacks the HTTP ingress of one node from many addresses, while another client uses it.

use std::fs;

use crate::{Agent, Output, until};

const SCRIPT: &str = include_str!("ingress_attack/attack.py");
const SERVER: &str = include_str!("ingress_attack/server.py");
const STACK: &str = include_str!("ingress_attack/compose.yml");
/// The bcrypt hash of "secret".
const USERS: &str = "ann:$2y$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW";

#[derive(Debug)]
pub struct Outcome {
    /// The other client's requests, and the errors of those that failed.
    pub requests: u64,
    pub failures: Vec<String>,
    /// Duration of its slowest request.
    pub slowest_seconds: f64,
    /// Number of hostile connections that the ingress closed.
    pub closed: u64,
    /// The proxy's peak resident memory and its memory limit, in MiB.
    pub peak_megabytes: f64,
    pub limit_megabytes: f64,
}

/// Deploys the stack `attack`, which routes `victim.test` and `quiet.test`.
pub fn deploy(agent: &Agent) {
    agent.import_packed("python");
    let _ = (agent.file("server.py", SERVER), agent.file("users", USERS));
    agent.must(&["stack", "deploy", "-f", &agent.file("attack.yml", STACK), "attack"]);
    let route = ["route", "add", "local", "198.51.100.0/24", "dev", "lo"];
    assert!(agent.host.command_outside("ip").args(route).status().unwrap().success());
    for host in ["Host: victim.test", "Host: quiet.test"] {
        let get = || agent.host.run("curl", &["-s", "-m", "5", "-H", host, "127.0.0.1"]);
        until("the route is served", get, |body| body == "ok");
    }
}

/// Keeps `connections` hostile connections open for at least `seconds`. Panics if the proxy exits.
#[must_use]
pub fn run(agent: &Agent, connections: u32, addresses: u32, seconds: u32) -> Outcome {
    let proxies = agent.ingress_proxies();
    let mut python = agent.host.command_outside("python3");
    python.args(["-c", SCRIPT, agent.host.address()]);
    let output = Output::of(python.args([connections, addresses, seconds].map(|n| n.to_string())));
    assert_eq!(output.code, 0, "{output:?}");
    assert_eq!(agent.ingress_proxies(), proxies, "the proxy has exited: {output:?}");
    let number = |file: &str, name: &str| {
        let text = fs::read_to_string(format!("/proc/{}/{file}", proxies[0])).unwrap();
        let rest = text.lines().find_map(|line| line.strip_prefix(name)).unwrap();
        rest.split_whitespace().next().unwrap().parse().unwrap_or(f64::INFINITY)
    };
    let report: serde_json::Value = serde_json::from_str(&output.stdout).unwrap();
    Outcome {
        requests: report["requests"].as_u64().unwrap(),
        failures: report["failures"].as_array().unwrap().iter().map(ToString::to_string).collect(),
        slowest_seconds: report["slowest"].as_f64().unwrap(),
        closed: report["closed"].as_u64().unwrap(),
        peak_megabytes: number("status", "VmHWM:") / 1024.0,
        limit_megabytes: number("limits", "Max data size") / 1024.0 / 1024.0,
    }
}
