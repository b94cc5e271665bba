//! The DNS-01 challenge, with Pebble and the Knot name server.

use shoal_prereq::{lacks_program, program};
use shoal_tests::{Agent, BackgroundProcess, Host, Output, TestCluster, skip, until};

use super::acme::pebble;
use super::{Curl, self_signed};

pub(crate) const KEY: &str = "hmac-sha256:acme:aHVudGVyMi1odW50ZXIy";
const ZONE: &str = "\
$TTL 1
@ SOA ns hostmaster 1 60 60 60 1
@ NS ns
_acme-challenge TXT foreign
_acme-challenge.cf TXT foreign
_acme-challenge.shop.alias CNAME shop.delegated
*.apps CNAME balancer.example.net.
";

/// A cluster with a CA, a name server for example.com and the APIs of `dns_api.py`. Only
/// www.example.com has an address, so HTTP-01 fails for all other hosts.
pub(crate) struct DnsLab {
    _servers: [BackgroundProcess; 3],
    outside: Host,
    /// The first manager is the leader. Commands go to the last one.
    pub(crate) cluster: TestCluster,
    root: String,
}

impl DnsLab {
    /// Starts a lab whose certificates last `seconds`, unless a prerequisite is missing.
    pub(crate) fn start(managers: u8, seconds: u32) -> Option<Self> {
        if skip() || lacks_program("knotd") || lacks_program("pebble") {
            return None;
        }
        let direct = |agent: &mut Agent| agent.set_environment(&[("NO_PROXY", "*")]);
        let flags = ["--election-timeout", "3s"];
        let mut cluster = TestCluster::start_prepared(managers, 0, &flags, direct);
        let leader = until("a leader", || cluster.leader(&cluster.managers[0]), Option::is_some);
        cluster.managers.swap(0, leader.unwrap());
        let (outside, agent) = (cluster.switch.host(50), cluster.managers.last().unwrap());
        let (address, dir) = (outside.address(), agent.dir().display());
        let zone = format!("{ZONE}ns A {address}\nwww A {}\n", agent.host.address());
        let (zone, secret) = (agent.file("zone", &zone), KEY.rsplit(':').next().unwrap());
        let config = format!(
            "server:\n  rundir: {dir}\n  listen: [0.0.0.0@53, 127.0.0.1@8053]\n\
             database:\n  storage: {dir}\n\
             key:\n  - id: acme\n    algorithm: hmac-sha256\n    secret: {secret}\n\
             acl:\n  - id: acme\n    key: acme\n    action: [update, transfer]\n\
             zone:\n  - domain: example.com\n    file: {zone}\n    acl: acme\n"
        );
        let script = agent.file("dns_api.py", include_str!("dns_api.py"));
        let [trusted, _] = self_signed(agent, "pebble", &format!("IP:{address}"));
        let servers = [
            outside.start(&program("knotd"), &["-c", &agent.file("knot.conf", &config)]),
            outside
                .start("python3", &[&script, &program("knsupdate"), KEY, &format!("{dir}/gate")]),
            pebble(&outside, agent, 14000, seconds).0,
        ];
        let url = format!("https://{address}:14000/dir");
        agent.must(&["ingress", "update", "--acme-directory", &url, "--acme-ca", &trusted]);
        agent.import_hello();
        let local = Curl { from: &outside, to: &outside, ca: &trusted };
        let root = agent.file("root.pem", &local.expect("-k https://ca:14001/roots/0", "END CERT"));
        local.expect("http://api:8080/", "403");
        let lab = Self { _servers: servers, outside, cluster, root };
        lab.until_clean();
        Some(lab)
    }

    pub(crate) fn agent(&self) -> &Agent {
        self.cluster.managers.last().unwrap()
    }

    /// Adds a provider that is named after its kind.
    pub(crate) fn add(&self, kind: &str, credentials: &str, flags: &str, code: i32) -> String {
        let (address, file) = (self.outside.address(), self.agent().file("key", credentials));
        let endpoint = match kind {
            "rfc2136" => address.to_owned(),
            "webhook" => format!("http://{address}:8080/hook --resolver {address}"),
            _ => format!("http://{address}:8080/v4 --resolver {address} --propagation-delay 0s"),
        };
        let args = format!(
            "ingress dns add {kind} --type {kind} --credentials {file} --endpoint {endpoint} {flags}"
        );
        self.agent().expect_exit(code, &args.split(' ').collect::<Vec<_>>()).stderr
    }

    /// Deploys a stack without tasks, whose routes redirect.
    pub(crate) fn route(&self, stack: &str, hosts: &[&str]) {
        let route = |host| format!("{{host: '{host}', redirect: 'https://x.org'}}");
        let routes = hosts.iter().map(route).collect::<Vec<_>>().join(", ");
        let service =
            format!("image: shoal-hello, deploy: {{replicas: 0}}, x-shoal-ingress: [{routes}]");
        let file = self.agent().file("stack.yml", &format!("services: {{web: {{{service}}}}}"));
        self.agent().must(&["stack", "deploy", "-f", &file, stack]);
    }

    /// Waits until a host has a trusted certificate, and returns its serial number.
    pub(crate) fn serial(&self, host: &str) -> String {
        let curl = Curl { from: &self.outside, to: &self.agent().host, ca: &self.root };
        let text = curl.expect(&format!("-w %{{certs}} https://{host}/"), "https://x.org");
        text.lines().find(|line| line.starts_with("Serial Number")).unwrap().to_owned()
    }

    /// Returns the zone's TXT records.
    pub(crate) fn records(&self) -> Vec<String> {
        let args = ["-y", KEY, "@127.0.0.1", "example.com", "AXFR"];
        let zone = Output::of(self.outside.command(&program("kdig")).args(args)).stdout;
        zone.lines().filter(|line| line.contains("\tTXT")).map(str::to_owned).collect()
    }

    /// Waits until the zone has exactly the TXT records that it began with.
    pub(crate) fn until_clean(&self) {
        let is_clean = |all: &Vec<String>| {
            all.len() == 2 && all.iter().all(|record| record.contains("foreign"))
        };
        until("only foreign TXT records remain", || self.records(), is_clean);
    }
}

#[test]
fn stacks_share_a_wildcard_and_all_providers_validate_unreachable_hosts() {
    let Some(lab) = DnsLab::start(1, 3600) else { return };
    for (kind, flags, wrong, reason, right) in [
        (
            "rfc2136",
            "--zone example.com --wildcard *.apps.example.com",
            "hmac-sha256:acme:YWJj",
            "BADSIG",
            KEY,
        ),
        ("cloudflare", "--zone cf.example.com", "wrong", "Invalid access token", "hunter2\n"),
        ("webhook", "--zone hook.example.com", "ann:wrong", "401", "ann:hunter2"),
    ] {
        let error = lab.add(kind, wrong, flags, 1);
        assert!(error.contains(reason), "{error}");
        lab.add(kind, right, flags, 0);
    }
    let hosts = [
        "example.com",
        "*.example.com",
        "shop.alias.example.com",
        "cf.example.com",
        "a.hook.example.com",
        "one.apps.example.com",
    ];
    lab.route("one", &hosts);
    lab.route("two", &["two.apps.example.com"]);
    let list = || lab.agent().ctl(&["ingress", "ls", "--format", "{{.Status}} {{.DNSProvider}}"]);
    let listed = until("all certificates", list, |all| all.stdout.matches("ready").count() == 7);
    assert_eq!(listed.stdout.matches("rfc2136").count(), 5, "{listed:?}");
    let [.., shared] = hosts.map(|host| lab.serial(&host.replace('*', "any")));
    assert_eq!(shared, lab.serial("two.apps.example.com"));

    lab.agent().must(&["ingress", "renew", "two.apps.example.com"]);
    until("a new wildcard", || lab.serial("one.apps.example.com"), |new| *new != shared);
    lab.until_clean();
    let shown = lab.agent().must(&["ingress", "dns", "ls", "--format", "api"])
        + &lab.agent().must(&["ingress", "inspect"])
        + &lab.agent().log();
    assert!(!shown.contains("hunter2") && !shown.contains("aHVudGVy"), "{shown}");
}
