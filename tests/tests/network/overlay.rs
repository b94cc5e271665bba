//! Tests ICMP, TCP and UDP connectivity between containers on every pair of five nodes, while one
//! node is disconnected and reconnected.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::thread;

use shoal_tests::connectivity::{body, running};
use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};

/// Script that sends data for about five seconds, spanning the disconnection.
const SEND_SLOWLY: &str = "i=0; while [ $i -lt 50 ]; do seq 1 10000; i=$((i+1)); sleep 0.1; done";
/// Script that produces the same data as [`SEND_SLOWLY`] without delays.
const SEND_FAST: &str = "i=0; while [ $i -lt 50 ]; do seq 1 10000; i=$((i+1)); done";

/// Task name and address, by node name.
type Tasks = BTreeMap<String, (String, String)>;

/// Creates a global service with the given image and command.
fn create_global(agent: &Agent, name: &str, image_and_command: &[&str]) {
    let create = ["service", "create", "--mode", "global", "--network", "fabric", "--name", name];
    let quick = ["--stop-grace-period", "0s", "--update-monitor", "0s"];
    agent.must(&[&create[..], &quick, image_and_command].concat());
}

struct Fabric {
    cluster: TestCluster,
    web: Tasks,
    echo: Tasks,
}

impl Fabric {
    fn start() -> Self {
        let cluster = TestCluster::start(1, 4);
        cluster.agents().into_iter().for_each(Agent::import_hello);
        let manager = &cluster.managers[0];
        // Keep the brief disconnection from rescheduling tasks.
        manager.must(&["cluster", "update", "--node-down-after", "5m"]);
        manager.must(&["network", "create", "fabric"]);
        let serve = format!(
            "mkdir -p /www && seq 1 400000 > /www/large && echo '{SEND_SLOWLY}' > /slowly\n\
             nc -ll -p 9001 -e sh /slowly &\nexec httpd -f -h /www"
        );
        create_global(manager, "web", &["busybox", "sh", "-c", &serve]);
        create_global(manager, "echo", &["shoal-hello", "/hello", "datagrams", "9000"]);
        let (web, echo) = (running(&cluster, "web"), running(&cluster, "echo"));
        assert_eq!((web.len(), echo.len()), (5, 5), "{web:?} {echo:?}");
        Self { cluster, web, echo }
    }

    /// Returns the name and agent of each node.
    fn nodes(&self) -> impl Iterator<Item = (&'static str, &Agent)> {
        ["m1", "w1", "w2", "w3", "w4"].into_iter().zip(self.cluster.agents())
    }

    fn exec(&self, node: &str, task: &str, command: &[&str]) -> String {
        let (_, agent) = self.nodes().find(|(name, _)| *name == node).unwrap();
        agent.ctl(&[&["exec", task][..], command].concat()).stdout.trim().to_owned()
    }

    /// Returns a description of each node pair and protocol that lacks connectivity.
    fn failed_probes(&self, nodes: &[&str]) -> Vec<String> {
        let mut unreached = Vec::new();
        for from in nodes {
            let (own, _) = &self.web[*from];
            // Use a single script, because starting an exec takes longer than a probe.
            let mut script = "sum=$(md5sum < /www/large)\n".to_owned();
            for to in nodes {
                let (_, address) = &self.web[*to];
                let large = body(address, "/large");
                script += &format!(
                    "ping -c 1 -W 1 {address} >/dev/null || echo '{from} to {to}: icmp'\n\
                     ping -c 1 -W 1 -s 20000 {address} >/dev/null || echo '{from} to {to}: large icmp'\n\
                     [ \"$({large} | md5sum)\" = \"$sum\" ] || echo '{from} to {to}: tcp'\n"
                );
            }
            let output = self.exec(from, own, &["sh", "-c", &format!("{script}echo done")]);
            assert!(output.ends_with("done"), "{from}: {output}");
            unreached.extend(output.lines().filter(|line| *line != "done").map(str::to_owned));
            for to in nodes {
                let address = format!("{}:9000", self.echo[*to].1);
                let probe = ["/hello", "datagram", &address, "9100"];
                if self.exec(from, &self.echo[*from].0, &probe).is_empty() {
                    unreached.push(format!("{from} to {to}: udp"));
                }
            }
        }
        unreached
    }
}

#[test]
fn five_node_overlay_survives_link_failure() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let fabric = Fabric::start();
    let all = ["m1", "w1", "w2", "w3", "w4"];
    until("all servers are reachable", || fabric.failed_probes(&all), Vec::is_empty);

    let (own, cut_off) = (&fabric.web["w1"].0, &fabric.web["w4"].1);
    let expected = fabric.exec("w1", own, &["sh", "-c", &format!("{{ {SEND_FAST}; }} | md5sum")]);
    // The outage lasts until the other checks finish, and TCP backoff may double that (RFC 6298,
    // section 5.5).
    let receive = format!("timeout 240 nc {cut_off} 9001 < /dev/null | md5sum");
    thread::scope(|scope| {
        let received = scope.spawn(|| fabric.exec("w1", own, &["sh", "-c", &receive]));
        let ping = || fabric.exec("w1", own, &["ping", "-c", "1", "-W", "1", cut_off]);
        let reached = |output: &String| output.contains(" 0% packet loss");
        until("before", ping, reached);
        fabric.cluster.switch.plug(5, false);
        until("the node is disconnected", ping, |output| !reached(output));
        assert_eq!(
            fabric.failed_probes(&all[..4]),
            Vec::<String>::new(),
            "the other nodes should stay connected"
        );
        fabric.cluster.switch.plug(5, true);
        until("the node is reconnected", ping, reached);
        assert_eq!(received.join().unwrap(), expected, "the in-flight transfer should complete");
    });
    until("full connectivity is restored", || fabric.failed_probes(&all), Vec::is_empty);
    let manager = &fabric.cluster.managers[0];
    manager.must(&["service", "rm", "web", "echo"]);
}
