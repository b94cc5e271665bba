//! Tests networking on one host: network commands, standalone containers, and recovery from
//! external firewall changes.

#![allow(clippy::unwrap_used)]

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::time::Instant;

use serde_json::Value;
use shoal_tests::{Agent, example, serial_guard, skip, until};

#[test]
fn creates_inspects_and_removes_networks() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    agent.must(&["network", "create", "--subnet", "10.44.0.0/24", "--label", "a=b", "back"]);
    let quick = ["--stop-grace-period", "0s", "--update-monitor", "0s"];
    let service = ["service", "create", "--name", "db", "--network", "name=back,alias=store"];
    agent.must(&[&service[..], &quick, &["busybox", "sleep", "1000"]].concat());
    let shown: Value =
        serde_json::from_str(&agent.must(&["network", "inspect", "--format", "api", "back"]))
            .unwrap();
    assert_eq!(shown[0]["network"]["subnet"], "10.44.0.0/24");
    let held = shown[0]["allocated"].as_array().unwrap();
    let holders: Vec<&str> =
        held.iter().map(|allocation| allocation["holder"].as_str().unwrap()).collect();
    assert_eq!(holders, ["service db", "task db.1"]);
    let six = ["--ipv6", "--subnet", "10.46.0.0/24", "--subnet", "fd00:46::/64", "six"];
    agent.must(&[&["network", "create"][..], &six].concat());
    let shown: Value =
        serde_json::from_str(&agent.must(&["network", "inspect", "--format", "api", "six"]))
            .unwrap();
    assert_eq!(shown[0]["network"]["subnet6"], "fd00:46::/64");
    for (args, words) in [
        (
            vec!["network", "create", "--ipv6", "--subnet", "fd00:46::/112", "in"],
            "overlaps network six",
        ),
        (
            vec!["network", "create", "--subnet", "fd00:47::/64", "odd"],
            "has no effect without --ipv6",
        ),
        (vec!["network", "create", "back"], "network back already exists"),
        (vec!["network", "create", "--subnet", "10.44.0.0/16", "wide"], "overlaps network back"),
        (vec!["network", "create", "--subnet", "192.0.2.0/25", "outer"], "overlaps"),
        (vec!["network", "create", "host"], "the name is reserved for a predefined network"),
        (vec!["network", "create", "--subnet", "10.45", "odd"], "is not a subnet"),
        (vec!["network", "rm", "back"], "is used by db"),
        (vec!["network", "rm", "nothing"], "no such network"),
    ] {
        let refused = agent.ctl(&args);
        assert!(refused.code == 1 && refused.stderr.contains(words), "{args:?}: {refused:#?}");
    }
    agent.must(&["network", "rm", "six"]);
    agent.must(&["network", "create", "spare"]);
    assert_eq!(agent.must(&["network", "prune", "-f"]), "Deleted Networks:\nspare\n\n");
    agent.must(&["service", "rm", "db"]);
    until(
        "the network is unused",
        || agent.ctl(&["network", "rm", "back"]).code,
        |code| *code == 0,
    );
}

#[test]
fn standalone_containers_connect_and_disconnect() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut agent = Agent::start();
    agent.import_busybox();
    agent.must(&["network", "create", "app"]);
    agent.must(&["network", "create", "--subnet", "10.44.0.0/24", "back"]);
    agent.must(&["network", "create", "--attachable=false", "services"]);
    let run = |agent: &Agent, args: &[&str]| {
        agent.must(&[&["run", "-d"], args, &["busybox", "sleep", "1000"]].concat());
    };
    run(&agent, &["--name", "a", "--network", "app", "--network-alias", "first"]);
    let both = "name=back,ip=10.44.0.9,mac-address=02:42:00:00:00:09,alias=db";
    run(&agent, &["--name", "b", "--network", "app", "--network", both]);
    run(&agent, &["--name", "c"]);
    let looks_up = |agent: &Agent, from: &str, name: &str| {
        let output = agent.ctl(&["exec", from, "nslookup", name]);
        let address = output.stdout.lines().filter(|line| line.starts_with("Address")).nth(1);
        let address = address.and_then(|line| line.split_whitespace().last()).map(str::to_owned);
        address.filter(|_| output.code == 0)
    };
    let reaches = |agent: &Agent, from: &str, to: &str| {
        agent.ctl(&["exec", from, "ping", "-c", "1", "-W", "1", to]).code == 0
    };
    let address = |agent: &Agent, name: &str, index: usize| {
        let shown: Value =
            serde_json::from_str(&agent.must(&["inspect", "--format", "api", name])).unwrap();
        let network = shown[0]["networks"][index].clone();
        network["address"].as_str().map(|text| text.split('/').next().unwrap().to_owned())
    };
    let a = address(&agent, "a", 0).unwrap();
    assert_eq!(looks_up(&agent, "b", "first"), Some(a.clone()), "lookup by alias");
    assert_eq!(looks_up(&agent, "b", "a"), Some(a.clone()), "lookup by name");
    assert!(reaches(&agent, "b", &a));
    assert_eq!(looks_up(&agent, "a", "db"), None, "an alias on another network should not resolve");
    assert!(!reaches(&agent, "a", "10.44.0.9") && !reaches(&agent, "c", "10.44.0.9"));
    let links = agent.must(&["exec", "b", "ip", "addr", "show", "eth1"]);
    assert!(links.contains("02:42:00:00:00:09") && links.contains("10.44.0.9/24"), "{links}");

    // Connect and disconnect a running container.
    agent.must(&["network", "connect", "--alias", "see", "--ip", "10.44.0.44", "back", "c"]);
    assert!(reaches(&agent, "c", "10.44.0.9"));
    assert_eq!(looks_up(&agent, "b", "see").as_deref(), Some("10.44.0.44"));
    agent.must(&["network", "disconnect", "bridge", "c"]);
    assert_eq!(
        looks_up(&agent, "c", "db").as_deref(),
        Some("10.44.0.9"),
        "DNS should switch to the remaining network"
    );
    assert!(agent.must(&["exec", "c", "ip", "route"]).contains("default via 10.44.0.1 dev eth1"));
    agent.must(&["network", "disconnect", "back", "c"]);
    assert!(!agent.must(&["exec", "c", "ip", "addr"]).contains("eth"));
    agent.must(&["network", "connect", "bridge", "c"]);
    assert!(agent.must(&["exec", "c", "ip", "route"]).contains("default via"));

    for (args, words) in [
        (
            vec!["network", "disconnect", "back", "c"],
            "container c is not connected to network back",
        ),
        (vec!["network", "connect", "app", "a"], "already exists in network app"),
        (vec!["network", "connect", "nothing", "a"], "no such network: nothing"),
        (vec!["network", "connect", "services", "a"], "is not attachable by standalone containers"),
        (vec!["network", "connect", "--ip", "10.44.0.9", "back", "a"], "is held by container b"),
        (vec!["network", "connect", "--ip", "10.45.0.9", "back", "a"], "is not in network back"),
        (vec!["network", "connect", "--mac-address", "1:2", "back", "a"], "invalid MAC address"),
        (vec!["network", "rm", "back"], "is used by container b on node"),
        (vec!["create", "--network", "nothing", "busybox"], "no such network: nothing"),
        (
            vec!["create", "--network", "host", "--network", "app", "busybox"],
            "are mutually exclusive",
        ),
    ] {
        let refused = agent.ctl(&args);
        assert!(refused.code != 0 && refused.stderr.contains(words), "{args:?}: {refused:#?}");
    }
    assert!(reaches(&agent, "b", &a), "rejected commands should have no effect");

    // A stopped container keeps its address, but its name does not resolve.
    agent.must(&["stop", "-t", "0", "a"]);
    assert_eq!(looks_up(&agent, "b", "a"), None);
    agent.must(&["start", "a"]);
    assert_eq!(looks_up(&agent, "b", "a"), Some(a.clone()));
    agent.must(&["rename", "a", "renamed"]);
    assert_eq!(looks_up(&agent, "b", "renamed"), Some(a.clone()));
    agent.kill("-9");
    agent.restart();
    assert!(reaches(&agent, "b", &a) && looks_up(&agent, "b", "renamed") == Some(a.clone()));
    agent.must(&["network", "connect", "back", "renamed"]);
    assert!(reaches(&agent, "renamed", "10.44.0.9"), "connect should work after an agent restart");
    agent.must(&["rm", "-f", "renamed", "b", "c"]);
    let prune = || agent.must(&["network", "prune", "-f"]);
    until("all addresses are released", prune, |names| names.contains("back") || names.is_empty());
    assert_eq!(agent.must(&["network", "ls", "-q"]), "");
}

/// Another process, such as a host-network container, has bound the internal DNS port on the
/// wildcard address.
#[test]
fn dns_works_when_its_port_is_taken() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut agent = Agent::start();
    agent.import_busybox();
    let takes = "@all = map { IO::Socket::INET->new(LocalPort => 453, @$_) or die } \
                 [Proto => 'udp'], [Listen => 1]; sleep 1000";
    let _taken = agent.host.start("perl", &["-MIO::Socket::INET", "-e", takes]);
    let taken = || agent.host.run("ss", &["-Hltun", "sport", "=", ":453"]);
    until("the port is taken", taken, |found| found.lines().count() == 2);
    agent.must(&["network", "create", "app"]);
    for name in ["one", "two"] {
        let args = ["run", "-d", "--name", name, "--network", "app", "busybox", "sleep", "1000"];
        agent.must(&args);
    }
    agent.must(&["exec", "one", "nslookup", "two"]);
    agent.kill("-9");
    agent.restart();
    agent.must(&["exec", "two", "nslookup", "one"]);
}

#[test]
fn deleted_firewall_rules_are_restored() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_hello();
    let file = example("hello/compose.yml");
    agent.must(&["stack", "deploy", "-f", file.to_str().unwrap(), "--timeout", "60s"]);
    let url = format!("http://{}:8080/whoami", agent.host.address());
    let client = || {
        let mut command = agent.host.command_outside("curl");
        let output = command.args(["-fsS", "-m", "0.3", &url]).output().unwrap();
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    // The proxy keeps serving without rules, so check the client address, which only the rules
    // preserve.
    let by_rules = |response: &String| response.contains(r#""client":"192.0.2.2""#);
    until("the rules are applied", client, by_rules);
    let table = agent.host.run("nft", &["list", "tables"]);
    let table = table.split_whitespace().nth(2).unwrap().to_owned();
    for nft_args in [
        vec!["flush", "ruleset"],
        vec!["flush", "table", "ip", &table],
        vec!["delete", "table", "ip", &table],
    ] {
        let _ = agent.host.run("nft", &nft_args);
        let deleted_at = Instant::now();
        until("the rules are restored", client, by_rules);
        println!("{nft_args:?}: restored after {:.1} s", deleted_at.elapsed().as_secs_f64());
    }
    // Tables created by other programs must be left alone.
    let _ = agent.host.run("nft", &["add", "table", "ip", "theirs"]);
    let _ = agent.host.run("nft", &["delete", "table", "ip", &table]);
    until("the rules are restored", client, by_rules);
    assert!(agent.host.run("nft", &["list", "tables"]).contains("theirs"));
    agent.must(&["stack", "rm", "hello"]);
}

#[test]
fn old_firewall_rules_stay_until_new_backend_applies() {
    let _turn = serial_guard();
    if shoal_tests::firewall().is_some() {
        return shoal_prereq::skip("the firewall backend is fixed");
    }
    if skip() {
        return;
    }
    let mut agent = Agent::start();
    agent.allow_error("refused the rules");
    agent.import_busybox();
    agent.must(&["run", "-d", "--name", "old", "busybox", "sleep", "1000"]);
    let tables = |agent: &Agent| agent.host.run("nft", &["list", "tables"]);
    let own = tables(&agent).lines().next().unwrap().to_owned();
    agent.kill("-9");
    agent.set_flags(&["--firewall", "iptables", "--group", "no-such-group"]);
    assert!(!agent.command().output().unwrap().status.success());
    assert!(tables(&agent).contains(&own));
    agent.set_flags(&["--firewall", "iptables"]);
    agent.restart();
    until("the nftables rules are removed", || tables(&agent), |tables| !tables.contains(&own));
    // Switch back, with an nft that rejects the rules.
    let has_iptables =
        |agent: &Agent| agent.host.run("iptables", &["-S", "FORWARD"]).contains("SHOAL");
    assert!(has_iptables(&agent));
    let (programs, path) = (agent.dir().join("bin"), std::env::var("PATH").unwrap());
    fs::create_dir(&programs).unwrap();
    let script = format!(
        "#!/bin/sh\ncase \"$*\" in *-f*) echo no room >&2; exit 1;; esac\nPATH='{path}' exec nft \"$@\"\n"
    );
    fs::write(programs.join("nft"), script).unwrap();
    fs::set_permissions(programs.join("nft"), Permissions::from_mode(0o755)).unwrap();
    agent.kill("-9");
    agent.set_environment(&[("PATH", &format!("{}:{path}", programs.display()))]);
    agent.set_flags(&["--firewall", "nftables"]);
    agent.restart();
    until("the agent logs the nft failure", || agent.log(), |log| log.contains("no room"));
    assert!(has_iptables(&agent));
    fs::remove_file(programs.join("nft")).unwrap();
    agent.must(&["run", "--rm", "busybox", "true"]);
    assert!(!has_iptables(&agent) && tables(&agent).contains(&own));
}

/// Without firewall rules, a container could reach every network.
#[test]
fn networked_containers_do_not_start_without_firewall_rules() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut agent = Agent::prepare();
    agent.allow_error("refused the rules");
    let (programs, refusing) = (agent.dir().join("bin"), agent.dir().join("refusing"));
    fs::create_dir(&programs).unwrap();
    let path = std::env::var("PATH").unwrap();
    for name in ["nft", "iptables-restore", "iptables-nft-restore", "iptables-legacy-restore"] {
        let script = format!(
            "#!/bin/sh\n[ -e {} ] && echo no room >&2 && exit 1\nPATH='{path}' exec {name} \"$@\"\n",
            refusing.display()
        );
        fs::write(programs.join(name), script).unwrap();
        fs::set_permissions(programs.join(name), Permissions::from_mode(0o755)).unwrap();
    }
    agent.set_environment(&[("PATH", &format!("{}:{path}", programs.display()))]);
    agent.restart();
    agent.import_busybox();
    agent.must(&["network", "create", "back"]);
    agent.must(&["run", "-d", "--name", "old", "--network", "back", "busybox", "sleep", "1000"]);
    fs::write(&refusing, "").unwrap();
    let _ = agent.host.run("nft", &["flush", "ruleset"]);
    until(
        "the agent logs the failed restore",
        || agent.log(),
        |log| log.contains("cannot restore Shoal's firewall rules"),
    );
    let run = ["run", "--rm", "--network", "back", "busybox", "echo", "ran"];
    let context = agent.dir().join("context");
    fs::create_dir(&context).unwrap();
    fs::write(context.join("Dockerfile"), "FROM busybox\nRUN true\n").unwrap();
    for command in [&["restart", "-t", "0", "old"][..], &run, &["build", context.to_str().unwrap()]]
    {
        let refused = agent.ctl(command);
        assert!(refused.code != 0 && refused.stderr.contains("no room"), "{refused:#?}");
    }
    assert_eq!(
        agent.must(&["run", "--rm", "--network", "none", "busybox", "echo", "ran"]),
        "ran\n"
    );
    fs::remove_file(&refusing).unwrap();
    assert_eq!(agent.must(&run), "ran\n");
}

/// Three services: host networking, no networking, and a static address with a hostname equal to
/// the service name.
const NETWORK_MODES_STACK: &str = "services:
  near:
    image: busybox
    command: nc -ll -p 9100 -e cat
    network_mode: host
    stop_grace_period: 0s
  far:
    image: busybox
    command: sleep 1000
    network_mode: none
    stop_grace_period: 0s
  db:
    image: busybox
    command: sleep 1000
    hostname: db
    stop_grace_period: 0s
    environment: {VERSION: \"${VERSION}\"}
    networks: {back: {ipv4_address: 10.44.0.9}}
    deploy: {update_config: {order: start-first, monitor: 0s}}
networks:
  back:
    ipam: {config: [{subnet: 10.44.0.0/24}]}
";

#[test]
fn services_support_host_none_and_static_address() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let deploy = |version: &str| {
        let file = agent.file("places.yml", &NETWORK_MODES_STACK.replace("${VERSION}", version));
        agent.must(&["stack", "deploy", "-f", &file, "app", "--timeout", "30s"]);
    };
    let exec = |task: &str, command: &str| {
        agent.must(&["exec", task, "sh", "-c", command]).trim().to_owned()
    };
    deploy("1");
    let probe = || {
        let mut command = agent.host.command_outside("busybox");
        let talk = "echo hello | busybox nc -w 1 192.0.2.1 9100";
        String::from_utf8(command.args(["sh", "-c", talk]).output().unwrap().stdout).unwrap()
    };
    until("the service listens on the host", probe, |response| response == "hello\n");
    assert_eq!(exec("app_far.1", "ls /sys/class/net"), "lo");
    for version in ["1", "2"] {
        deploy(version);
        assert_eq!(exec("app_db.1", "echo $VERSION"), version);
        let links = exec("app_db.1", "ip addr show eth0");
        assert!(links.contains("10.44.0.9/24"), "{links}");
        // The name resolves only to the VIP, not to the task's address as well.
        let found = exec("app_db.1", "nslookup db | sed '1,/^Name/d' | grep -c Address");
        let vip = exec("app_db.1", "nslookup db | grep -c 'Address: 10.44.0.9'; true");
        assert_eq!((found.as_str(), vip.as_str()), ("1", "0"));
    }
    agent.must(&["stack", "rm", "app"]);
}

#[test]
fn service_cannot_take_port_of_standalone_container() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let serve = |words: &'static str| ["busybox", "nc", "-ll", "-p", "80", "-e", "echo", words];
    agent.must(&[&["run", "-d", "--name", "own", "-p", "8080:80"][..], &serve("own")].concat());
    let create = ["service", "create", "--name", "web", "-p", "8080:80", "--detach"];
    agent.must(&[&create[..], &serve("service")].concat());
    let tasks = || agent.must(&["service", "ps", "web", "--no-trunc"]);
    until("the task is rejected", tasks, |text| {
        text.contains("port 8080/tcp is already in use on this node by container own")
    });
    // The container keeps the port across a restart.
    agent.must(&["restart", "-t", "0", "own"]);
    let outside = agent.host.command_outside("busybox");
    for mut command in [outside, agent.host.command("busybox")] {
        command.args(["nc", "-w", "1", agent.host.address(), "8080"]);
        command.stdin(std::process::Stdio::null());
        let command = std::cell::RefCell::new(command);
        let probe = || String::from_utf8(command.borrow_mut().output().unwrap().stdout).unwrap();
        // The container's server may not be listening yet.
        let response = until("the port responds", probe, |response| !response.is_empty());
        assert_eq!(response, "own\n");
    }
    agent.must(&["service", "rm", "web"]);
    agent.must(&["rm", "-f", "own"]);
}

#[test]
fn port_is_free_when_stack_rm_returns() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let web = "services:\n  web: {image: busybox, command: sleep 1000, stop_grace_period: 0s, ports: ['8080:80']}\n";
    let file = agent.file("web.yml", web);
    for _ in 0..3 {
        agent.must(&["stack", "deploy", "-f", &file, "app", "--timeout", "30s"]);
        agent.must(&["stack", "rm", "app"]);
        agent.must(&["run", "-d", "--name", "web", "-p", "8080:80", "busybox", "sleep", "1000"]);
        agent.must(&["rm", "-f", "web"]);
    }
}

#[test]
fn internal_network_cannot_reach_host_services() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let _server = agent.host.start("busybox", &["nc", "-ll", "-p", "7000", "-e", "cat"]);
    for (network, kind) in [("open", None), ("shut", Some("--internal"))] {
        let create = ["network", "create", "--ipv6", network];
        agent.must(&[&create[..], kind.as_slice()].concat());
        agent.must(&[
            "run",
            "-d",
            "--name",
            network,
            "--network",
            network,
            "busybox",
            "sleep",
            "1000",
        ]);
    }
    let gateways = |network: &str| {
        let shown = agent.must(&["network", "inspect", "--format", "api", network]);
        let shown: Value = serde_json::from_str(&shown).unwrap();
        let of = |field: &str| shown[0]["network"][field].as_str().unwrap().to_owned();
        [of("gateway"), of("subnet6").replace("/64", "1"), "fe80::1%eth0".to_owned()]
    };
    let reached = |network: &str| {
        gateways(network).map(|address| {
            let probe = format!("echo hello | timeout 2 nc {address} 7000");
            agent.ctl(&["exec", network, "sh", "-c", &probe]).stdout == "hello\n"
        })
    };
    until("the server is up", || reached("open"), |reached| reached[0]);
    assert_eq!(reached("open")[..2], [true; 2]);
    assert_eq!(reached("shut"), [false; 3]);
    for network in ["open", "shut"] {
        agent.must(&["exec", network, "nslookup", network]);
        // Forwarding external DNS queries would give an internal network a way to exfiltrate data.
        let reply = agent.ctl(&["exec", network, "nslookup", "www.example"]).stdout;
        assert_eq!(reply.contains("NXDOMAIN"), network == "shut", "{network}: {reply}");
        agent.must(&["exec", network, "ping", "-c", "1", "-W", "2", &gateways(network)[0]]);
        agent.must(&["rm", "-f", network]);
    }
}

#[test]
fn clients_stick_to_endpoint_until_it_is_removed() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    agent.import_hello();
    agent.must(&["network", "create", "app"]);
    let service = |name: &str, sticky: bool, image: &str, command: &[&str]| {
        let sticky = format!("--sticky={sticky}");
        let options = [
            "service",
            "create",
            "--name",
            name,
            "--replicas",
            "3",
            "--network",
            "app",
            &sticky,
            "--hostname",
            "{{.Task.Slot}}",
            "--stop-grace-period",
            "0s",
            "--update-monitor",
            "0s",
        ];
        agent.must(&[&options[..], &[image], command].concat());
        let shown: Value =
            serde_json::from_str(&agent.must(&["service", "inspect", "--format", "api", name]))
                .unwrap();
        shown[0]["vips"][0]["address"].as_str().unwrap().to_owned()
    };
    let serve = "mkdir -p /www && hostname > /www/name && exec httpd -f -h /www";
    let tcp = service("tcp", true, "busybox", &["sh", "-c", serve]);
    let udp = service("udp", false, "shoal-hello", &["/hello", "datagrams", "9000"]);
    let run_client =
        ["run", "-d", "--name", "asker", "--network", "app", "shoal-hello", "/hello", "web"];
    agent.must(&run_client);
    for name in ["c1", "c2", "c3", "c4", "c5", "c6"] {
        agent.must(&["run", "-d", "--name", name, "--network", "app", "busybox", "sleep", "1000"]);
    }
    let probe = |client: &str, command: &str| {
        let response =
            || agent.ctl(&["exec", client, "sh", "-c", command]).stdout.trim().to_owned();
        until("the service responds", response, |response| !response.is_empty())
    };
    // Each client sticks to one task, but six clients spread over several tasks.
    let mut seen = std::collections::BTreeSet::new();
    let request = "printf 'GET /name HTTP/1.0\\r\\n\\r\\n'";
    let call = format!("{request} | timeout 2 nc {tcp} 80 | tail -n 1");
    for client in ["c1", "c2", "c3", "c4", "c5", "c6"] {
        let first = probe(client, &call);
        for _ in 0..5 {
            assert_eq!(probe(client, &call), first, "{client} should stick to its task");
        }
        seen.insert(first);
    }
    assert!(seen.len() > 1, "all clients reached {seen:?}");
    // A UDP flow sticks to its task and moves as soon as that task is removed.
    let to = format!("{udp}:9000");
    let flow = |port: u16| {
        let reply = agent.ctl(&["exec", "asker", "/hello", "datagram", &to, &port.to_string()]);
        reply.stdout.trim().to_owned()
    };
    let port = (5000..5012).find(|port| flow(*port) == "3").unwrap();
    for _ in 0..3 {
        assert_eq!(flow(port), "3", "the flow should stick to its task");
    }
    agent.must(&["service", "scale", "udp=2"]);
    let moved = until("the flow gets a response", || flow(port), |response| !response.is_empty());
    assert!(["1", "2"].contains(&moved.as_str()), "after the task was removed: {moved:?}");
    agent.must(&["rm", "-f", "asker"]);
    agent.must(&["rm", "-f", "c1", "c2", "c3", "c4", "c5", "c6"]);
    agent.must(&["service", "rm", "tcp", "udp"]);
}

#[test]
fn proxy_protocol_header_carries_client_address() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    // The server closes only after reading everything, because the client exits on EOF even if it
    // has not sent its data.
    let program =
        "exec nc -ll -p 9000 -e sh -c 'head -c 30 | od -An -v -tx1 -w30 >/proc/1/fd/1; :'";
    let port = "published=8443,target=9000,proxy-protocol=true";
    let create = ["service", "create", "--name", "web", "--stop-grace-period", "0s", "-p", port];
    agent.must(&[&create[..], &["busybox", "sh", "-c", program]].concat());
    let call = |from_outside: bool, address: &str| {
        let host = &agent.host;
        let shell = "busybox";
        let mut command =
            if from_outside { host.command_outside(shell) } else { host.command(shell) };
        let talk = format!("echo hi | busybox nc -w 1 {address} 8443");
        let _ = command.args(["sh", "-c", &talk]).output().unwrap();
        agent.must(&["service", "logs", "--raw", "web"])
    };
    // Signature, version 2 with PROXY, TCP over IPv4, length 12. The addresses, the ports and "hi"
    // follow.
    let header = "0d 0a 0d 0a 00 0d 0a 51 55 49 54 0a 21 11 00 0c";
    let outside = format!("{header} c0 00 02 02 c0 00 02 01");
    let from_outside = || call(true, "192.0.2.1");
    until("the header contains the external client's address", from_outside, |log| {
        log.contains(&outside)
    });
    let own = format!("{header} 7f 00 00 01 7f 00 00 01");
    let log = until(
        "the header contains the loopback address",
        || call(false, "127.0.0.1"),
        |log| log.contains(&own),
    );
    assert!(log.lines().all(|line| line.contains("20 fb 68 69")), "port 8443, then hi: {log}");
    agent.must(&["service", "rm", "web"]);
}

#[test]
fn container_falls_back_to_other_network_after_stack_rm() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let text = "services: {w: {image: busybox, command: sleep 1000, stop_grace_period: 0s}}\n\
                networks: {default: {attachable: true}}";
    agent.must(&["stack", "deploy", "-f", &agent.file("app.yml", text), "app"]);
    agent.must(&[
        "run",
        "-d",
        "--name",
        "one",
        "--network",
        "app_default",
        "busybox",
        "sleep",
        "1000",
    ]);
    agent.must(&["network", "connect", "bridge", "one"]);
    agent.must(&["stack", "rm", "app"]);
    let routes = || agent.must(&["exec", "one", "ip", "route"]);
    let is_by_bridge = |routes: &String| routes.starts_with("default") && !routes.contains("eth0");
    until("the default route uses the remaining network", routes, is_by_bridge);
    let finds = || agent.ctl(&["exec", "one", "nslookup", "-type=a", "one."]).code;
    until("DNS works on the remaining network", finds, |code| *code == 0);
}

#[test]
fn slow_firewall_does_not_mark_node_down() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut agent = Agent::prepare();
    let [programs, slow, waits] = ["bin", "slow", "waits"].map(|name| agent.dir().join(name));
    fs::create_dir(&programs).unwrap();
    let path = std::env::var("PATH").unwrap();
    for name in ["nft", "iptables-restore", "iptables-nft-restore", "iptables-legacy-restore"] {
        let (slow, waits) = (slow.display(), waits.display());
        let script = format!(
            "#!/bin/sh\nrm {slow} 2>/dev/null && sleep 6 && touch {waits}\nPATH='{path}' exec {name} \"$@\"\n"
        );
        fs::write(programs.join(name), script).unwrap();
        fs::set_permissions(programs.join(name), Permissions::from_mode(0o755)).unwrap();
    }
    agent.set_environment(&[("PATH", &format!("{}:{path}", programs.display()))]);
    agent.restart();
    agent.import_busybox();
    fs::write(&slow, "").unwrap();
    agent.must(&["service", "create", "-q", "--init", "-p", "8080:80", "busybox", "sleep", "1000"]);
    assert!(waits.exists() && !agent.log().contains("nodes are down"), "{}", agent.log());
}

#[test]
fn tasks_start_and_stop_without_running_nft() {
    let _turn = serial_guard();
    if shoal_tests::firewall().is_some() {
        return shoal_prereq::skip("the firewall backend is fixed");
    }
    if skip() {
        return;
    }
    let mut agent = Agent::prepare();
    let [programs, calls] = ["bin", "calls"].map(|name| agent.dir().join(name));
    fs::create_dir(&programs).unwrap();
    let path = std::env::var("PATH").unwrap();
    let script =
        format!("#!/bin/sh\necho \"$*\" >>{}\nPATH='{path}' exec nft \"$@\"\n", calls.display());
    fs::write(programs.join("nft"), script).unwrap();
    fs::set_permissions(programs.join("nft"), Permissions::from_mode(0o755)).unwrap();
    agent.set_environment(&[("PATH", &format!("{}:{path}", programs.display()))]);
    agent.restart();
    agent.import_busybox();
    let run = |command: &str| agent.must(&Vec::from_iter(command.split(' ')));
    run("run -d --init busybox sleep 1000");
    let calls = || fs::read_to_string(&calls).unwrap();
    until("the host's firewalls are listed after the load", calls, |all| all.ends_with("chains\n"));
    let before = calls();
    run("network create back");
    run("service create -q --init --name web --network back -p 8080:80 busybox sleep 1000");
    run("service scale web=3");
    run("run --rm -p 40000-40005:80-85 busybox true");
    run("service rm web");
    // The host's input rules must be known before the first port is published.
    let added = calls().split_off(before.len());
    assert!(["", "list chains\n"].contains(&added.as_str()), "{added}");
}
