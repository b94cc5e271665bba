//! Kernel baseline without Shoal. Each host routes between namespaces over veth pairs, and the
//! hosts are connected by a plain VXLAN device. Uses Shoal's MTU, with no firewall rules or
//! connection tracking.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use shoal_tests::{Host, Switch};

use crate::namespace::{Endpoint, Namespace, Pair};

/// Host MTU minus the VXLAN overhead.
const MTU: &str = "1450";
const DNSMASQ: &str = "/usr/sbin/dnsmasq";

pub(crate) struct Bare {
    pub(crate) switch: Switch,
    hosts: [Host; 2],
    names: Vec<String>,
}

impl Bare {
    pub(crate) fn start() -> Self {
        let switch = Switch::new();
        let hosts = [switch.host(1), switch.host(2)];
        let mut bare = Self { switch, hosts, names: Vec::new() };
        bare.add(0, "a", 1);
        bare.add(0, "b", 2);
        bare.add(1, "c", 3);
        bare.join(0, 1, &["10.77.3.0/24"]);
        bare.join(1, 0, &["10.77.1.0/24", "10.77.2.0/24"]);
        bare
    }

    /// Starts the baseline with connection tracking, the minimum required for VIPs and NAT.
    pub(crate) fn tracked() -> Self {
        let bare = Self::start();
        let rule = "table ip tracked { chain forward { type filter hook forward priority 0; ct state established accept; }; }";
        bare.hosts.iter().for_each(|host| must(host.command("nft").arg(rule)));
        bare
    }

    /// Adds a namespace with address 10.77.NUMBER.2. The host is its gateway at 10.77.NUMBER.1.
    fn add(&mut self, host: usize, name: &str, number: u8) {
        let full =
            format!("{}-bare-{name}", self.hosts[host].namespace().file_name().unwrap().display());
        must(Command::new("ip").args(["netns", "add", &full]));
        self.names.push(full.clone());
        let outer = format!("veth-{name}");
        let script = format!(
            "set -e; echo 1 >/proc/sys/net/ipv4/ip_forward; \
             ip link add {outer} mtu {MTU} type veth peer name eth0 mtu {MTU} netns {full}; \
             ip address add 10.77.{number}.1/24 dev {outer}; ip link set {outer} up; \
             ip -n {full} link set lo up; ip -n {full} link set eth0 up; \
             ip -n {full} address add 10.77.{number}.2/24 dev eth0; \
             ip -n {full} route add default via 10.77.{number}.1"
        );
        must(self.hosts[host].command("sh").args(["-c", &script]));
    }

    /// Creates a VXLAN device from `host` to `other` and routes `subnets` through it.
    fn join(&self, host: usize, other: usize, subnets: &[&str]) {
        let (own, theirs) = (self.hosts[host].address(), self.hosts[other].address());
        let mut script = format!(
            "set -e; ip link add vx0 type vxlan id 77 dstport 4789 local {own} remote {theirs} dev up0; \
             ip address add 10.77.0.{}/24 dev vx0; ip link set vx0 up",
            host + 1
        );
        for subnet in subnets {
            script.push_str(&format!("; ip route add {subnet} via 10.77.0.{}", other + 1));
        }
        must(self.hosts[host].command("sh").args(["-c", &script]));
    }

    fn endpoint(&self, number: u8) -> Endpoint {
        let name = &self.names[usize::from(number) - 1];
        Endpoint {
            namespace: Namespace::open(format!("/run/netns/{name}")),
            address: Ipv4Addr::new(10, 77, number, 2),
        }
    }

    /// Returns two endpoints on the same host.
    pub(crate) fn same_host(&self) -> Pair {
        Pair { from: self.endpoint(1), to: self.endpoint(2) }
    }

    pub(crate) fn cross_host(&self) -> Pair {
        Pair { from: self.endpoint(1), to: self.endpoint(3) }
    }

    /// Starts dnsmasq on the first host, serving `names` and forwarding other queries to
    /// `upstream`. Like Shoal, it listens on the gateway address of [`Self::same_host`]. Returns
    /// `None` if dnsmasq is not installed.
    pub(crate) fn dnsmasq(
        &self,
        scratch: &Path,
        names: &[&str],
        upstream: &str,
    ) -> Option<Dnsmasq> {
        if std::env::var_os("SHOAL_BENCH_ALONE").is_some() || !Path::new(DNSMASQ).exists() {
            println!("dnsmasq is not installed: skipping the DNS comparison");
            return None;
        }
        let hosts = scratch.join("hosts");
        let lines: String =
            (1..).zip(names).map(|(n, name)| format!("10.77.{n}.2 {name}\n")).collect();
        fs::write(&hosts, lines).unwrap();
        let address = Ipv4Addr::new(10, 77, 1, 1);
        let mut command = self.hosts[0].command(DNSMASQ);
        command.args(["--no-daemon", "--conf-file=/dev/null", "--bind-interfaces", "--no-hosts"]);
        command.arg("--no-resolv");
        command.arg(format!("--listen-address={address}"));
        command.arg(format!("--addn-hosts={}", hosts.display()));
        command.arg(format!("--server={upstream}"));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        Some(Dnsmasq { child: command.spawn().unwrap(), address })
    }
}

impl Drop for Bare {
    fn drop(&mut self) {
        for name in &self.names {
            let _ = Command::new("ip").args(["netns", "delete", name]).output();
        }
    }
}

/// A dnsmasq process that is killed on drop.
pub(crate) struct Dnsmasq {
    child: Child,
    pub(crate) address: Ipv4Addr,
}

impl Drop for Dnsmasq {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn must(command: &mut Command) {
    let output = command.stdin(Stdio::null()).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {error}");
}
