//! Compares encrypted container traffic with a bare tunnel of the same WireGuard implementation.

use shoal_tests::bench_results::Figure;
use shoal_tests::bench_stats::{Report, percentile};
use shoal_tests::{BackgroundProcess, Host, until};

use crate::namespace::{Endpoint, Namespace, Pair};
use crate::shoal::Shoal;
use crate::tcp_stream;

/// A host with a WireGuard interface at its default MTU, and no firewall.
struct BareEnd {
    host: Host,
    device: String,
    number: u8,
    _process: Option<BackgroundProcess>,
}

impl BareEnd {
    /// Creates the interface with the given wireguard-go binary, or else in the kernel.
    fn start(shoal: &Shoal, number: u8, program: Option<&str>) -> Self {
        let host = shoal.cluster.switch.host(number);
        let device = format!("wg{}-{number}", std::process::id());
        let process = program.map(|program| host.start(program, &["--foreground", &device]));
        if process.is_none() {
            let _ = host.run("ip", &["link", "add", &device, "type", "wireguard"]);
        }
        until(
            "the interface exists",
            || host.run("wg", &["show", &device]),
            |text| !text.is_empty(),
        );
        let script = format!(
            "wg genkey | wg set {device} listen-port 51820 private-key /dev/stdin; \
             ip address add 10.99.0.{number}/24 dev {device}; ip link set {device} up"
        );
        let _ = host.run("sh", &["-ec", &script]);
        Self { host, device, number, _process: process }
    }

    fn connect(&self, other: &Self) -> Endpoint {
        let key = other.host.run("wg", &["show", &other.device, "public-key"]);
        let endpoint = format!("{}:51820", other.host.address());
        let peer = ["peer", key.trim(), "endpoint", &endpoint, "allowed-ips", "10.99.0.0/24"];
        let _ = self.host.run("wg", &[&["set", &self.device][..], &peer].concat());
        let address = [10, 99, 0, self.number].into();
        Endpoint { namespace: Namespace::of_host(&self.host), address }
    }
}

impl Drop for BareEnd {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(format!("/var/run/wireguard/{}.sock", self.device));
    }
}

pub(crate) fn measure(report: &Report, shoal: &Shoal) {
    shoal.manager().must(&["cluster", "update", "--encryption", "on"]);
    let binary = |pid: u32| std::fs::read_link(format!("/proc/{pid}/exe")).unwrap();
    let program = shoal.manager().wireguard_go().map(|pid| binary(pid).display().to_string());
    let [sender, receiver] = [6, 7].map(|number| BareEnd::start(shoal, number, program.as_deref()));
    let bare = Pair { from: sender.connect(&receiver), to: receiver.connect(&sender) };
    let containers = shoal.cross_host();
    assert!(containers.is_reachable() && bare.is_reachable(), "a tunnel does not work");
    let sample = |_| (tcp_stream::throughput(&containers), tcp_stream::throughput(&bare));
    // Single runs vary widely, because the tunnels and the load compete for CPUs.
    let (own, theirs): (Vec<f64>, Vec<f64>) = (0..report.runs * 3).map(sample).unzip();
    let kind = if program.is_some() { "wireguard-go" } else { "kernel WireGuard" };
    Figure::higher("Container network", "Encrypted TCP throughput between hosts", "Gbit/s")
        .shoal(&own)
        .peer("bare tunnel", &theirs)
        .note(&format!("Both use {kind}; the bare tunnel connects two hosts without containers."))
        .record();
    let ratio = percentile(&own, 50) / percentile(&theirs, 50);
    println!("encrypted throughput with {kind}: {ratio:.2} of a bare tunnel (target: 0.8)");
    shoal.manager().must(&["cluster", "update", "--encryption", "off"]);
}
