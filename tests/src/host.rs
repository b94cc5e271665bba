//! Simulated hosts: network namespaces connected by a veth pair to a namespace that acts as the
//! external network.

use std::io::Write;
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use crate::test_artifact;

/// Addresses of the host end and the external end of the veth pair.
const ADDRESS: &str = "192.0.2.1";
const OUTSIDE: &str = "192.0.2.2";

static NUMBER: AtomicU32 = AtomicU32::new(0);
/// Number of switches that exist in this process.
static SWITCHES: AtomicU32 = AtomicU32::new(0);

/// A simulated host. Dropping it deletes its network namespace.
pub struct Host {
    name: String,
    /// Name of the external namespace. `None` for hosts on a switch, which share the switch's
    /// namespace.
    outside: Option<String>,
    address: String,
}

fn run(program: &str, args: &[&str]) -> Output {
    Command::new(program).args(args).stdin(Stdio::null()).output().unwrap()
}

fn must(program: &str, args: &[&str]) {
    let output = run(program, args);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{program} {args:?}: {error}");
}

/// Runs several `ip` commands in one process, in the given network namespace if there is one.
fn ip_batch(namespace: Option<&str>, commands: &[&str]) {
    let mut ip = Command::new("ip");
    ip.args(namespace.into_iter().flat_map(|name| ["-n", name])).args(["-batch", "-"]);
    let mut ip = ip.stdin(Stdio::piped()).spawn().unwrap();
    writeln!(ip.stdin.take().unwrap(), "{}", commands.join("\n")).unwrap();
    assert!(ip.wait().unwrap().success(), "ip {commands:?}");
}

/// Brings up a host's interfaces, with `address` on `up0` and a default route.
fn configure_host(namespace: &str, address: &str) {
    let address = format!("address add {address}/24 dev up0");
    let route = format!("route add default via {OUTSIDE}");
    ip_batch(Some(namespace), &["link set lo up", &address, "link set up0 up", &route]);
}

impl Host {
    #[must_use]
    pub fn new() -> Self {
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let name = format!("shoal-{}-{number}", std::process::id());
        let outside = format!("{name}-out");
        let host = Self { name, outside: Some(outside.clone()), address: ADDRESS.to_owned() };
        ip_batch(None, &[&format!("netns add {}", host.name), &format!("netns add {outside}")]);
        let link = format!("link add up0 type veth peer name up0 netns {}", host.name);
        let address = format!("address add {OUTSIDE}/24 dev up0");
        ip_batch(Some(&outside), &["link set lo up", &link, &address, "link set up0 up"]);
        configure_host(&host.name, ADDRESS);
        host
    }

    /// Returns the host's IPv4 address.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the path of the host's network namespace.
    #[must_use]
    pub fn namespace(&self) -> PathBuf {
        format!("/run/netns/{}", self.name).into()
    }

    /// Sends gratuitous ARP for the host's address, as a booting host does.
    pub fn announce(&self) {
        let args = ["arping", "-U", "-c", "2", "-w", "2", "-I", "up0", &self.address];
        let _ = self.command("busybox").args(args).output();
    }

    /// Creates a command that runs on the host. It enters only the network namespace, so cgroups
    /// remain visible.
    #[must_use]
    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", self.name)).arg(program);
        command
    }

    /// Starts a program on the host that runs until the handle is dropped.
    #[must_use]
    pub fn start(&self, program: &str, args: &[&str]) -> BackgroundProcess {
        let mut command = self.command(program);
        let command = command.args(args).stdin(Stdio::null()).stdout(Stdio::null());
        BackgroundProcess(command.stderr(Stdio::null()).spawn().unwrap())
    }

    /// Starts a process in the external namespace, reachable at an `address` outside the host's
    /// subnet.
    #[must_use]
    pub fn start_off_subnet(
        &self,
        address: &str,
        program: &str,
        args: &[&str],
    ) -> BackgroundProcess {
        let address = format!("{address}/32");
        let added =
            self.command_outside("ip").args(["address", "add", &address, "dev", "lo"]).status();
        assert!(added.unwrap().success());
        let mut command = self.command_outside(program);
        let command = command.args(args).stdin(Stdio::null()).stdout(Stdio::null());
        BackgroundProcess(command.stderr(Stdio::null()).spawn().unwrap())
    }

    /// Creates a command that runs in the external namespace.
    #[must_use]
    pub fn command_outside(&self, program: &str) -> Command {
        let outside =
            self.outside.as_ref().expect("the host should have its own external namespace");
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{outside}")).arg(program);
        command
    }

    /// Runs a command on the host and returns its stdout.
    #[must_use]
    pub fn run(&self, program: &str, args: &[&str]) -> String {
        let output = self.command(program).args(args).stdin(Stdio::null()).output().unwrap();
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Sends an HTTP GET to the host from the external namespace. Returns the body, or `None` on
    /// failure.
    #[must_use]
    pub fn get_from_outside(&self, port: u16, path: &str) -> Option<String> {
        let url = format!("http://{ADDRESS}:{port}{path}");
        let mut command = self.command_outside("curl");
        let output = command.args(["-fsS", "-m", "5", &url]).output().unwrap();
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Sends an HTTP GET over the host's loopback interface. Returns the body, or `None` on
    /// failure.
    #[must_use]
    pub fn get_from_loopback(&self, port: u16, path: &str) -> Option<String> {
        let url = format!("http://127.0.0.1:{port}{path}");
        let mut command = self.command("curl");
        let output = command.args(["-fsS", "-m", "5", &url]).output().unwrap();
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Adds and returns an IPv6 address with the same host number as the IPv4 address. All hosts on
    /// a switch share the subnet.
    pub fn add_ipv6(&self) -> String {
        let number = self.address.rsplit('.').next().unwrap();
        let address = format!("fd00:db8::{number}");
        let with_length = format!("{address}/64");
        let _ = self.run("ip", &["address", "add", &with_length, "dev", "up0", "nodad"]);
        address
    }

    /// Lists the host's interfaces, nftables tables and Shoal iptables rules, for leak checks.
    #[must_use]
    pub fn leftovers(&self) -> String {
        let devices = self.run("ip", &["-br", "link"]);
        let names = devices.lines().filter_map(|line| line.split_whitespace().next());
        let devices: Vec<&str> = names.collect();
        let tables = self.run("nft", &["list", "tables"]);
        let chains = self.run("iptables-save", &[]);
        let chains: Vec<&str> = chains.lines().filter(|line| line.contains("SHOAL")).collect();
        format!("devices: {devices:?}\ntables: {tables}chains: {chains:?}\n")
    }
}

impl Default for Host {
    fn default() -> Self {
        Self::new()
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        // The kernel tears down namespaces asynchronously. Delete the interface now so that a new
        // host can reuse the switch port.
        run("ip", &["-n", &self.name, "link", "delete", "up0"]);
        for name in [Some(&self.name), self.outside.as_ref()].into_iter().flatten() {
            run("ip", &["netns", "delete", name]);
        }
    }
}

/// A background process on a host, killed on drop.
pub struct BackgroundProcess(pub(crate) Child);

impl Drop for BackgroundProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A virtual switch that connects hosts and can simulate link failures.
pub struct Switch {
    pub(crate) name: String,
}

impl Switch {
    #[must_use]
    pub fn new() -> Self {
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let switch = Self { name: format!("shoal-{}-sw{number}", std::process::id()) };
        SWITCHES.fetch_add(1, Ordering::Relaxed);
        must("ip", &["netns", "add", &switch.name]);
        let address = format!("address add {OUTSIDE}/24 dev br0");
        ip_batch(Some(&switch.name), &["link add br0 type bridge", &address, "link set br0 up"]);
        switch
    }

    pub(crate) fn any_exists() -> bool {
        SWITCHES.load(Ordering::Relaxed) > 0
    }

    /// Creates a host on this switch with the address 192.0.2.(10 + number).
    #[must_use]
    pub fn host(&self, number: u8) -> Host {
        let name = format!("{}-{number}", self.name);
        let address = format!("192.0.2.{}", 10 + number);
        must("ip", &["netns", "add", &name]);
        let host = Host { name, outside: None, address };
        let port = Self::port(number);
        let pair = format!("link add {port} type veth peer name up0 netns {}", host.name);
        ip_batch(Some(&self.name), &[&pair, &format!("link set {port} master br0 up")]);
        configure_host(&host.name, &host.address);
        // Use loose reverse path filtering, as Ubuntu does.
        let _ = host.run("sysctl", &["-qw", "net.ipv4.conf.all.rp_filter=2"]);
        host
    }

    /// Creates a command that runs on the switch, whose bridge is `br0`.
    #[must_use]
    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", self.name)).arg(program);
        command
    }

    fn port(number: u8) -> String {
        format!("port{number}")
    }

    /// Simulates a NIC that computes wrong checksums for encapsulated packets, until the handle is
    /// dropped.
    #[must_use]
    pub fn faulty_nic(&self, host: &Host, number: u8) -> BackgroundProcess {
        let port = Self::port(number);
        let pair = ["link", "add", "card", "type", "veth", "peer", "name", "slot"];
        must("ip", &[&["-n", &self.name][..], &pair].concat());
        for end in
            [&["slot", "master", "br0", "up"][..], &["card", "up"], &[port.as_str(), "nomaster"]]
        {
            must("ip", &[&["-n", &self.name, "link", "set"][..], end].concat());
        }
        // The simulated NIC handles single packets only, so disable GSO.
        let _ =
            host.run("ip", &["link", "set", "up0", "gso_max_segs", "1", "gso_max_size", "2000"]);
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", self.name)).arg(test_artifact("card"));
        BackgroundProcess(command.args(["card", &port]).stdin(Stdio::null()).spawn().unwrap())
    }

    /// Silently drops packets larger than `mtu` bytes between two hosts (an MTU black hole).
    pub fn limit_path_mtu(&self, hosts: [u8; 2], mtu: u32) {
        let [first, second] = hosts.map(|number| format!("192.0.2.{}", 10 + number));
        let both = format!("{{ {first}, {second} }}");
        let rule = format!("ip saddr {both} ip daddr {both} ip length > {mtu} drop");
        let chain = format!("chain large {{ type filter hook forward priority 0; {rule}; }}");
        let table = format!("table bridge narrow {{ {chain}; }}");
        must("ip", &["netns", "exec", &self.name, "nft", &table]);
    }

    /// Connects or disconnects a host's switch port.
    pub fn plug(&self, number: u8, plugged: bool) {
        let state = if plugged { "up" } else { "down" };
        must("ip", &["-n", &self.name, "link", "set", &Self::port(number), state]);
    }
}

impl Default for Switch {
    fn default() -> Self {
        Self::new()
    }
}

impl Drop for Switch {
    fn drop(&mut self) {
        SWITCHES.fetch_sub(1, Ordering::Relaxed);
        run("ip", &["netns", "delete", &self.name]);
    }
}
