//! Tests coexistence with the firewall rules of Docker, ufw and nftables. The real programs, and
//! firewalld, are tested in `booted_hosts`.

#![allow(clippy::unwrap_used)]

use serde_json::Value;
use shoal_tests::{Agent, Host, firewall, serial_guard, skip, until};

/// Docker's rules, including the DOCKER-USER chain for operator rules.
const DOCKER: &str = "*filter\n:INPUT ACCEPT [0:0]\n:FORWARD DROP [0:0]\n:OUTPUT ACCEPT [0:0]\n\
    :DOCKER - [0:0]\n:DOCKER-USER - [0:0]\n-A FORWARD -j DOCKER-USER\n-A FORWARD -o docker0 -j DOCKER\n\
    -A FORWARD -i docker0 -j ACCEPT\n-A DOCKER ! -i docker0 -o docker0 -j DROP\nCOMMIT\n";

/// ufw's rules with two open ports, omitting its ICMP rules.
const UFW: &str = "*filter\n:INPUT DROP [0:0]\n:FORWARD DROP [0:0]\n:OUTPUT ACCEPT [0:0]\n\
    :ufw-before-input - [0:0]\n:ufw-not-local - [0:0]\n:ufw-user-input - [0:0]\n\
    :ufw-before-forward - [0:0]\n:ufw-user-forward - [0:0]\n:ufw-reject-forward - [0:0]\n\
    -A INPUT -j ufw-before-input\n-A FORWARD -j ufw-before-forward\n-A FORWARD -j ufw-reject-forward\n\
    -A ufw-before-input -i lo -j ACCEPT\n\
    -A ufw-before-input -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT\n\
    -A ufw-before-input -m conntrack --ctstate INVALID -j DROP\n\
    -A ufw-before-input -j ufw-not-local\n-A ufw-before-input -j ufw-user-input\n\
    -A ufw-not-local -m addrtype --dst-type LOCAL -j RETURN\n-A ufw-not-local -j DROP\n\
    -A ufw-user-input -p tcp -m multiport --dports 22,8080 -j ACCEPT\n\
    -A ufw-before-forward -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT\n\
    -A ufw-before-forward -j ufw-user-forward\nCOMMIT\n";

/// An operator's own table, with a drop policy and a catch-all rule.
const NFTABLES: &str = "table inet site {
  chain input {
    type filter hook input priority filter; policy drop;
    ct state vmap { established : accept, related : accept, invalid : drop }
    iif lo accept
    tcp dport 22 accept
  }
  chain forward {
    type filter hook forward priority filter; policy accept;
    ct state established,related accept
    reject
  }
}
";

/// The kinds of traffic that pass the firewall.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Connectivity {
    /// From an external client to a published port.
    port: bool,
    loopback: bool,
    /// From a container to a task's address. The next two fields cover the service VIP and an
    /// external host.
    task: bool,
    service: bool,
    external: bool,
    /// DNS queries from a container to its node.
    dns: bool,
}

const ALL: Connectivity = Connectivity {
    port: true,
    loopback: true,
    task: true,
    service: true,
    external: true,
    dns: true,
};

/// A service with a published port, and a client container.
struct Site {
    agent: Agent,
    task: String,
    service: String,
}

fn run(host: &Host, program: &str, args: &[&str]) {
    let output = host.command(program).args(args).output().unwrap();
    assert!(output.status.success(), "{program} {args:?}: {output:?}");
}

impl Site {
    /// Installs the other firewall's rules, then starts the agent and the workload.
    fn start(program: &str, rules: &str) -> Self {
        let mut agent = Agent::prepare();
        agent.allow_error("table inet site blocks");
        let file = agent.file("rules", rules);
        match program {
            "nft" => run(&agent.host, "nft", &["-f", &file]),
            restore => run(&agent.host, restore, &[file.as_str()]),
        }
        agent.restart();
        agent.import_busybox();
        agent.must(&["network", "create", "app"]);
        let quick = ["--stop-grace-period", "0s", "--update-monitor", "0s", "--network", "app"];
        let create = ["service", "create", "--name", "web", "-p", "8080:80"];
        let serve = "mkdir -p /www && hostname > /www/name && exec httpd -f -h /www";
        agent.must(&[&create[..], &quick, &["busybox", "sh", "-c", serve]].concat());
        agent.must(&[
            "run",
            "-d",
            "--name",
            "caller",
            "--network",
            "app",
            "busybox",
            "sleep",
            "1000",
        ]);
        let json = |args: &[&str]| serde_json::from_str::<Value>(&agent.must(args)).unwrap();
        let task = json(&["service", "ps", "web", "--format", "api"]);
        let task = task[0]["networks"][0]["address"].as_str().unwrap();
        let task = task.split('/').next().unwrap().to_owned();
        let service = json(&["service", "inspect", "--format", "api", "web"]);
        let service = service[0]["vips"][0]["address"].as_str().unwrap().to_owned();
        Self { agent, task, service }
    }

    fn connectivity(&self) -> Connectivity {
        let Self { agent, task, service } = self;
        let get = |mut curl: std::process::Command, address: &str| {
            let url = format!("http://{address}:8080/name");
            curl.args(["-fsS", "-m", "1", "-o", "/dev/null", &url])
                .output()
                .unwrap()
                .status
                .success()
        };
        let exec = |command: &str| agent.ctl(&["exec", "caller", "sh", "-c", command]).code == 0;
        let request = |address: &str| {
            let request = "printf 'GET /name HTTP/1.0\\r\\n\\r\\n'";
            exec(&format!("{request} | timeout 1 nc {address} 80 | grep -q '200 OK'"))
        };
        Connectivity {
            port: get(agent.host.command_outside("curl"), agent.host.address()),
            loopback: get(agent.host.command("curl"), "127.0.0.1"),
            task: request(task),
            service: request(service),
            external: exec("ping -c 1 -W 1 192.0.2.2"),
            dns: exec("timeout 2 nslookup -type=a web | grep -q 'Address: 10'"),
        }
    }

    fn wait_for_connectivity(&self, what: &str, expected: Connectivity) {
        until(what, || self.connectivity(), |passing| *passing == expected);
    }

    fn iptables(&self, args: &[&str]) {
        run(&self.agent.host, "iptables", args);
    }

    /// Removes the workload and stops the agent, then asserts that only the host's own rules
    /// remain.
    fn tear_down(mut self, host_rule_count: usize) {
        self.agent.must(&["rm", "-f", "caller"]);
        self.agent.must(&["service", "rm", "web"]);
        let left = || self.agent.must(&["ps", "-aq"]);
        until("no container is left", left, |left| left.trim().is_empty());
        self.agent.kill("-TERM");
        let rules = || self.agent.host.run("iptables-save", &["-t", "filter"]);
        let rules = until("no rule is left", rules, |rules| !rules.contains("SHOAL"));
        assert_eq!(rules.lines().filter(|line| line.starts_with("-A")).count(), host_rule_count);
    }
}

#[test]
fn works_with_docker_policy_and_honors_docker_user_rules() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut site = Site::start("iptables-restore", DOCKER);
    site.wait_for_connectivity("all traffic passes", ALL);
    if firewall().as_deref() != Some("iptables") {
        let closed =
            ["DOCKER-USER", "-i", "up0", "-m", "conntrack", "--ctstate", "NEW", "-j", "DROP"];
        site.iptables(&[&["-A"][..], &closed].concat());
        site.wait_for_connectivity(
            "the DOCKER-USER rule blocks the port",
            Connectivity { port: false, ..ALL },
        );
        site.iptables(&[&["-D"][..], &closed].concat());
    }
    // The rules must recover from a flushed chain and from an agent restart.
    site.iptables(&["-F", "FORWARD"]);
    site.wait_for_connectivity("the rules are restored", ALL);
    site.agent.kill("-9");
    site.agent.restart();
    site.wait_for_connectivity("traffic passes after an agent restart", ALL);
    site.iptables(&["-P", "FORWARD", "ACCEPT"]);
    site.iptables(&["-P", "FORWARD", "DROP"]);
    site.wait_for_connectivity("traffic passes after two policy changes", ALL);
    site.tear_down(1);
}

#[test]
fn works_with_ufw_policies() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let site = Site::start("iptables-restore", UFW);
    site.wait_for_connectivity("all traffic passes", ALL);
    // The host's own ports remain subject to ufw.
    let address = format!("http://{}:2377", site.agent.host.address());
    let curl = ["-sS", "-m", "1", &address];
    let output = site.agent.host.command_outside("curl").args(curl).output().unwrap();
    assert_eq!(output.status.code(), Some(28), "the connection should time out: {output:?}");
    site.tear_down(13);
}

#[test]
fn every_way_of_publishing_a_closed_port_prints_the_command_that_opens_it() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let Site { agent, .. } = &Site::start("iptables-restore", UFW);
    let node = || agent.must(&["node", "ls", "--format", "api"]);
    until("the node reports its firewall", node, |node| {
        node.contains("ufw allow {FIRST:LAST}/tcp")
    });
    let file = agent.file(
        "compose.yml",
        "services: {app: {image: busybox, command: sleep 1000, init: true, ports: ['9001:80']}}",
    );

    for (line, expected) in [
        (&*format!("stack deploy -d -f {file} shop"), "9001/tcp"),
        (&format!("stack deploy -q --monitor 1ms -f {file} shop"), "9001/tcp"),
        ("stack ps shop", "9001/tcp"),
        (
            "service create -d --name db -p mode=host,published=9002,target=80 busybox sleep 9",
            "9002/tcp",
        ),
        ("service update -d --publish-add 9010-9019:10-19/udp web", "9010:9019/udp"),
        ("run --rm -p 9003:80 busybox true", "9003/tcp"),
        ("run --rm -p 9020-9021:80 busybox true", "9020/tcp"),
        ("run --rm -d -p 9030-9031:80 busybox sleep 9", "9030/tcp"),
        ("run --rm -p 22:80 -p 127.0.0.1:9004:80 busybox true", ""),
    ] {
        let output = agent.ctl(&Vec::from_iter(line.split(' ')));
        let commands = output.stderr.split('`').filter_map(|text| text.strip_prefix("ufw allow "));
        assert_eq!(
            (output.code, commands.collect()),
            (0, expected.to_owned()),
            "{line}: {output:#?}"
        );
    }
}

#[test]
fn commands_in_findings_open_a_foreign_nftables_table() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let site = Site::start("nft", NFTABLES);
    let commands = || -> Vec<String> {
        let nodes = site.agent.must(&["node", "ls", "--format", "api"]);
        // The node also reports templates, for the ports that are not published yet.
        let is_fix = |text: &&str| text.starts_with("nft ") && !text.contains("{FIRST-LAST}");
        let quoted = nodes.split('`').filter(is_fix);
        quoted.map(|command| command.replace('\\', "")).collect()
    };
    let what = "both chains and the published port are reported";
    let fixes = until(what, commands, |commands| commands.len() == 3);
    let check = site.agent.expect_exit(1, &["network", "check"]).stderr;
    assert!(check.contains("blocks the traffic of containers"), "{check}");
    for command in fixes {
        run(&site.agent.host, "sh", &["-c", &command]);
    }
    site.wait_for_connectivity("all traffic passes", ALL);
    until("the findings are cleared", commands, Vec::is_empty);
    site.tear_down(0);
}
