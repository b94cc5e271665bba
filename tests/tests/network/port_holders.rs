//! A port has one holder. Tests each combination of holder, mode, address and operation, and checks
//! from another host who responds.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::thread;

use shoal_tests::connectivity::get;
use shoal_tests::{Agent, Host, TestCluster, serial_guard, skip, until};

/// Addresses of the manager, which has all holders.
const IPV4: &str = "192.0.2.11";
const IPV6: &str = "fd00:db8::11";
const MAPPED: &str = "::ffff:192.0.2.11";
/// Distance from a held port to the free port that its service publishes between the attempts.
const FREE_OFFSET: u16 = 1000;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Holder {
    /// A host process that listens on the address.
    Process(&'static str),
    /// A host-mode port of another stack.
    Stack,
    Container,
}

/// An attempt to publish a held port.
#[derive(Debug)]
struct Case {
    holder: Holder,
    mode: &'static str,
    address: &'static str,
    port: u16,
}

impl Case {
    /// Returns whether `line` reports this case's conflict.
    fn is_named_in(&self, line: &str) -> bool {
        let holder = match self.holder {
            // The search for the process's name has a time budget, which a busy host can exceed.
            Holder::Process(_) => "",
            Holder::Stack => "by service bank_db",
            Holder::Container => "by container single",
        };
        line.contains(&format!("port {}/tcp", self.port)) && line.contains(holder)
    }
}

fn cases() -> Vec<Case> {
    let mut cases = Vec::new();
    for (holder, addresses) in [
        (Holder::Process("[::]"), &["", IPV4, "0::0"][..]),
        (Holder::Process(IPV4), &["", MAPPED]),
        (Holder::Process("[fd00:db8::11]"), &["", IPV6]),
        (Holder::Stack, &["", MAPPED, "0::0"]),
        (Holder::Container, &["", IPV4, "0::0"]),
    ] {
        // The managers refuse an ingress port that another service publishes.
        let modes = if holder == Holder::Stack { &["host"][..] } else { &["host", "ingress"] };
        for (mode, address) in
            modes.iter().flat_map(|mode| addresses.iter().map(move |a| (mode, a)))
        {
            cases.push(Case { holder, mode, address, port: 9000 + cases.len() as u16 });
        }
    }
    cases
}

/// Returns a Compose service on the manager that responds with `word`.
fn service(name: &str, word: &str, rest: &str) -> String {
    format!(
        "  {name}:
    image: busybox
    command: sh -c 'echo {word} >/tmp/index.html; exec httpd -f -p 80 -h /tmp'
    stop_grace_period: 0s
    deploy: {{placement: {{constraints: [node.hostname==m1]}}, update_config: {{monitor: 0s}}}}
    {rest}
"
    )
}

/// Writes a file with a service per case, which publishes the held port or a free port.
fn shop_file(agent: &Agent, cases: &[Case], is_free: bool) -> String {
    let services = cases.iter().map(|Case { mode, address, port, .. }| {
        let at = match *address {
            _ if is_free => format!("published: {}", port + FREE_OFFSET),
            "" => format!("published: {port}"),
            address => format!("published: {port}, host_ip: '{address}'"),
        };
        service(
            &format!("s{port}"),
            "shop",
            &format!("ports: [{{target: 80, mode: {mode}, {at}}}]"),
        )
    });
    agent.file("shop.yml", &format!("services:\n{}", services.collect::<String>()))
}

fn responder(client: &Host, address: &str, port: u16) -> Option<String> {
    get(client, &format!("http://{address}:{port}/")).map(|body| body.trim().to_owned())
}

/// Returns the cases whose holder does not respond on all of its addresses.
fn lost<'a>(client: &Host, cases: &'a [Case]) -> Vec<&'a Case> {
    let is_lost = |case: &&Case| {
        let addresses = match case.holder {
            Holder::Process(address) if address != "[::]" => vec![address],
            _ => vec![IPV4, "[fd00:db8::11]"],
        };
        addresses.iter().any(|at| responder(client, at, case.port).as_deref() != Some("holder"))
    };
    cases.iter().filter(is_lost).collect()
}

/// Runs a command that publishes the held ports, and checks that each conflict fails it, is listed
/// and leaves the port to its holder.
fn assert_refused(agent: &Agent, client: &Host, cases: &[Case], command: &[&str]) {
    let earlier = agent.ctl(&["stack", "ps", "-q", "--no-trunc", "shop"]).stdout;
    let earlier: BTreeSet<&str> = earlier.lines().collect();
    let failed = agent.expect_exit(1, command);
    assert!(cases.iter().any(|case| case.is_named_in(&failed.stderr)), "{failed:#?}");
    let unreported = || {
        let listed = agent.ctl(&["stack", "ps", "--no-trunc", "shop"]);
        let lines = listed.stdout.lines().chain(listed.stderr.lines());
        let new: Vec<&str> =
            lines.filter(|line| !earlier.iter().any(|id| line.contains(id))).collect();
        let missing = cases.iter().filter(|case| !new.iter().any(|line| case.is_named_in(line)));
        (missing.collect::<Vec<_>>(), new.join("\n"))
    };
    until(&format!("{command:?} lists all conflicts"), unreported, |(cases, _)| cases.is_empty());
    let lost = lost(client, cases);
    assert!(lost.is_empty(), "{command:?}: {lost:#?}");
}

fn until_free_ports_respond<'a>(client: &Host, cases: impl Iterator<Item = &'a Case>) {
    for case in cases {
        let probe = || responder(client, IPV4, case.port + FREE_OFFSET);
        until(&format!("{case:?} has its free port"), probe, |word| {
            word.as_deref() == Some("shop")
        });
    }
}

/// Checks the ports that the managers refuse, and those that a node reserves for its agent.
fn assert_refused_up_front(agent: &Agent) {
    agent.must(&["service", "create", "-d", "--name", "idle", "--replicas", "0", "busybox"]);
    for (port, holder) in [
        ("2377", "the agent (cluster port)"),
        ("2377,protocol=udp", "the agent (overlay network)"),
        ("2378,protocol=udp", "the agent (WireGuard tunnel)"),
        ("2378", "the agent (API port)"),
        ("9323", "the agent (metrics port)"),
        ("443", "the HTTP ingress"),
        ("8000", "service bank_web"),
    ] {
        for mode in ["host", "ingress"] {
            for at in ["", ",host_ip=::1", ",host_ip=::ffff:192.0.2.11"] {
                let port = format!("target=80,mode={mode},published={port}{at}");
                let create = ["service", "create", "-d", "--publish", &port, "busybox"];
                let update = ["service", "update", "-d", "--publish-add", &port, "idle"];
                for command in [create, update] {
                    let refused = agent.expect_exit(1, &command);
                    assert!(refused.stderr.contains(holder), "{command:?}: {refused:#?}");
                }
            }
        }
    }
    for port in ["[::1]:2378:80", "2378:80/udp", "2000-2377:2000-2377"] {
        let refused = agent.expect_exit(125, &["run", "--rm", "-p", port, "busybox", "true"]);
        assert!(refused.stderr.contains("by the agent ("), "{port}: {refused:#?}");
    }
}

/// Updates a running service with a port that is held, and checks that the command fails while the
/// service keeps its `own` port.
fn assert_update_fails(agent: &Agent, client: &Host, own: u16, added: &str, expected: &str) {
    let (name, port) = (format!("u{own}"), format!("target=80,mode=host,published={own}"));
    let create = ["service", "create", "--name", &name, "--publish", &port];
    let options = ["--constraint", "node.hostname==m1", "--update-failure-action", "rollback"];
    let serve = "echo own >/tmp/index.html; exec httpd -f -p 80 -h /tmp";
    let command = ["--stop-grace-period", "0s", "busybox", "sh", "-c", serve];
    agent.must(&[&create[..], &options, &command].concat());
    let failed = agent.expect_exit(1, &["service", "update", "--publish-add", added, &name]);
    assert!(failed.stderr.contains(expected), "{failed:#?}");
    assert!(!failed.stderr.contains("timed out"), "{failed:#?}");
    assert_eq!(responder(client, IPV4, own).as_deref(), Some("own"), "{added}");
}

#[test]
fn holder_keeps_its_port_through_create_update_and_rollback() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let flags = ["--api-listen", "0.0.0.0:2378", "--metrics-listen", "0.0.0.0:9323"];
    let mut cluster = TestCluster::start_with(1, 0, &flags);
    let (agent, client) = (&cluster.managers[0], cluster.switch.host(9));
    assert_eq!(agent.host.add_ipv6(), IPV6);
    client.add_ipv6();
    let cases = cases();
    let of = |holder| cases.iter().filter(move |case| case.holder == holder).map(|case| case.port);

    let _ = agent.file("index.html", "holder");
    let root = agent.dir().display().to_string();
    let listen = |address: &str, port: u16| {
        agent
            .host
            .start("busybox", &["httpd", "-f", "-p", &format!("{address}:{port}"), "-h", &root])
    };
    let mut processes = vec![listen("[::]", 8001), listen("[::]", 8002)];
    processes.extend(cases.iter().filter_map(|case| match case.holder {
        Holder::Process(address) => Some(listen(address, case.port)),
        _ => None,
    }));
    let ports = of(Holder::Stack).chain([8003]);
    let ports = ports.map(|port| format!("{{target: 80, mode: host, published: {port}}}"));
    let db = service("db", "holder", &format!("ports: [{}]", Vec::from_iter(ports).join(",")));
    let web = service("web", "holder", "ports: ['8000:80']\n    x-shoal-ingress: bank.lan:80");
    let file = agent.file("bank.yml", &format!("services:\n{db}{web}"));
    agent.must(&["stack", "deploy", "-f", &file, "bank"]);
    let ports: Vec<String> = of(Holder::Container).map(|port| format!("-p{port}:80")).collect();
    let ports: Vec<&str> = ports.iter().map(String::as_str).collect();
    let serve = "echo holder >/tmp/index.html; exec httpd -f -p 80 -h /tmp";
    let run = ["run", "-d", "--name", "single", "--stop-timeout", "0"];
    agent.must(&[&run[..], &ports, &["busybox", "sh", "-c", serve]].concat());
    until("all holders respond", || lost(&client, &cases), Vec::is_empty);

    thread::scope(|scope| {
        let client = &client;
        // These conflicts end in an automatic rollback, or leave a task waiting.
        for (own, added, expected) in [
            (7001, "8001:81", "was rolled back: on node m1, port 8001/tcp is in use by "),
            (7002, "target=81,mode=host,published=8002", "was rolled back"),
            (7003, "target=81,mode=host,published=8003", "8003/tcp in use by service bank_db"),
        ] {
            scope.spawn(move || assert_update_fails(agent, client, own, added, expected));
        }
        assert_refused_up_front(agent);
        let held = || shop_file(agent, &cases, false);
        let move_to_free_ports = || {
            agent.must(&["stack", "deploy", "-d", "-f", &shop_file(agent, &cases, true), "shop"]);
            until_free_ports_respond(client, cases.iter());
            let notes = || agent.ctl(&["stack", "ps", "shop"]).stderr;
            until("no conflict is reported", notes, |notes| !notes.contains("in use"));
        };
        assert_refused(agent, client, &cases, &["stack", "deploy", "-f", &held(), "shop"]);
        move_to_free_ports();
        let rollback = ["stack", "rollback", "shop", "--to", "1", "--accept=rolled-back-revision"];
        assert_refused(agent, client, &cases, &rollback);
        move_to_free_ports();
        assert_refused(agent, client, &cases, &["stack", "deploy", "-f", &held(), "shop"]);
    });
    // A task keeps its host-mode ports until its replacement has claimed the new ones.
    until_free_ports_respond(&client, cases.iter().filter(|case| case.mode == "host"));

    let agent = &mut cluster.managers[0];
    agent.kill("-9");
    assert!(lost(&client, &cases).is_empty(), "a port was lost while the agent was stopped");
    agent.restart();
    // The container's backoff leaves the services time to request its ports.
    agent.must(&["update", "--restart", "always", "single"]);
    for _ in 0..3 {
        let pid = || agent.must(&["inspect", "--format", "{{.State.Pid}}", "single"]);
        let running = until("the container runs", pid, |pid| pid.trim() != "0");
        let _ = agent.host.run("kill", &["-9", running.trim()]);
        until("the container exits", pid, |pid| *pid != running);
        for port in of(Holder::Container) {
            assert_ne!(responder(&client, IPV4, port).as_deref(), Some("shop"), "port {port}");
        }
    }
    agent.must(&["restart", "single"]);
    until("all holders respond", || lost(&client, &cases), Vec::is_empty);
    until_free_ports_respond(&client, cases.iter().filter(|case| case.mode == "host"));
    for port in 8000..=8003 {
        assert_eq!(responder(&client, IPV4, port).as_deref(), Some("holder"), "port {port}");
    }
}
