//! Test helpers that simulate hosts as network namespaces connected by veth pairs.

use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};

use ipnet::Ipv4Net;
use nix::sched::{CloneFlags, setns, unshare};
use shoal_network::{
    AttachRequest, Engine, EngineConfig, FirewallKind, InterfaceSettings, Network,
};

pub(crate) const FIREWALLS: [FirewallKind; 2] = [FirewallKind::Nftables, FirewallKind::Iptables];

/// Returns the network that test containers attach to.
pub(crate) fn network() -> Network {
    Network {
        id: "net".to_owned(),
        name: "net".to_owned(),
        subnet: Ipv4Net::new(Ipv4Addr::new(10, 64, 0, 0), 16).unwrap(),
        gateway: Ipv4Addr::new(10, 64, 0, 1),
        subnet6: None,
        pairs: Default::default(),
        policy: Default::default(),
        internal: false,
        lan: None,
    }
}

pub(crate) async fn engine(kind: FirewallKind, state: &Path) -> Engine {
    Engine::open(config(kind, state)).await.unwrap()
}

pub(crate) fn config(kind: FirewallKind, state: &Path) -> EngineConfig {
    EngineConfig {
        instance: format!("test_{kind}"),
        key_file: state.join("key"),
        kept_ports_file: Some(state.join("kept-ports")),
        state_dir: state.to_owned(),
        resolv_conf: state.join("resolv.conf"),
        program: "/proc/self/exe".into(),
        firewall: Some(kind),
        allow_forwarding: false,
        load_classifier: shoal_runtime::load_classifier,
    }
}

/// Attaches `namespace` to [`network`] as container `id`.
pub(crate) async fn attach(engine: &Engine, id: &str, namespace: &Path, address: Ipv4Addr) {
    let settings = InterfaceSettings::default();
    let request = AttachRequest { network: network(), address, mtu: None, settings };
    engine.attach(id, namespace, &[request]).await.unwrap();
}

pub(crate) fn run(program: &str, args: &[&str]) -> String {
    let output = Command::new(program).args(args).stdin(Stdio::null()).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{program} {args:?}: {error}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

pub(crate) fn run_in(namespace: &Path, program: &str, args: &[&str]) {
    let namespace = format!("--net={}", namespace.display());
    run("nsenter", &[&[namespace.as_str(), program][..], args].concat());
}

/// Runs `work` on a thread in a new network namespace. Returns the namespace path, which is valid
/// until the thread exits.
pub(crate) fn namespace(work: impl FnOnce() + Send + 'static) -> PathBuf {
    let (tx, rx) = channel();
    thread::spawn(move || {
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        let own = fs::read_link("/proc/thread-self").unwrap();
        tx.send(Path::new("/proc").join(own).join("ns/net")).unwrap();
        work();
    });
    rx.recv().unwrap()
}

/// Runs `work` in the network namespace `host`.
pub(crate) fn in_namespace<T: Send + 'static>(
    host: &Path,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    let host = fs::File::open(host).unwrap();
    let work = move || {
        setns(host, CloneFlags::CLONE_NEWNET).unwrap();
        work()
    };
    thread::spawn(work).join().unwrap()
}

/// Receives a datagram and its source address. Retries on EINTR, which any child's exit can cause
/// on a socket with a timeout (signal(7)).
pub(crate) fn receive(socket: &UdpSocket) -> io::Result<(Vec<u8>, SocketAddr)> {
    socket.set_read_timeout(Some(Duration::from_secs(20)))?;
    let mut buffer = [0; 64];
    loop {
        match socket.recv_from(&mut buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            received => return received.map(|(length, from)| (buffer[..length].to_vec(), from)),
        }
    }
}

/// Builds an IPv4 packet that carries UDP (RFC 791). `flags_offset` holds the flags and fragment
/// offset.
pub(crate) fn packet(from: Ipv4Addr, to: Ipv4Addr, flags_offset: [u8; 2], data: &[u8]) -> Vec<u8> {
    let head =
        [0x45, 0, 0, 20 + data.len() as u8, 0, 7, flags_offset[0], flags_offset[1], 64, 17, 0, 0];
    let mut header = [&head[..], &from.octets(), &to.octets()].concat();
    let words = header.as_chunks().0.iter().map(|word| u32::from(u16::from_be_bytes(*word)));
    let sum: u32 = words.sum();
    header[10..12].copy_from_slice(&(!((sum + (sum >> 16)) as u16)).to_be_bytes());
    [&header, data].concat()
}

/// Creates a network namespace in which nothing runs.
pub(crate) fn idle() -> PathBuf {
    namespace(|| {
        loop {
            thread::park();
        }
    })
}

/// Creates a neighboring host connected through `device`. This host gets address .1 of the /24 and
/// is the default gateway of the neighbor, which gets .2.
pub(crate) fn neighbour(device: &str, subnet: &str) -> PathBuf {
    let other = idle();
    let peer = other.to_str().unwrap();
    let (own, peer_address) = (format!("{subnet}.1"), format!("{subnet}.2/24"));
    run("ip", &["link", "add", device, "type", "veth", "peer", "name", "up0", "netns", peer]);
    run("ip", &["address", "add", &format!("{own}/24"), "dev", device]);
    run("ip", &["link", "set", device, "up"]);
    run_in(&other, "ip", &["address", "add", &peer_address, "dev", "up0"]);
    run_in(&other, "ip", &["link", "set", "up0", "up"]);
    run_in(&other, "ip", &["route", "add", "default", "via", &own]);
    // The kernel detects the carrier asynchronously.
    while run("ip", &["route"]).contains("linkdown") {
        thread::sleep(Duration::from_millis(10));
    }
    other
}

/// Returns whether `to` responds to a ping from namespace `from`.
pub(crate) fn reaches(from: &Path, to: &str) -> bool {
    let mut ping = Command::new("nsenter");
    ping.arg(format!("--net={}", from.display()));
    let ping = ping.args(["busybox", "ping", "-c", "1", "-W", "1", to]).stdin(Stdio::null());
    ping.output().unwrap().status.success()
}

/// Waits until each address responds to a ping from namespace `from`.
pub(crate) async fn expect_reachable(from: &Path, addresses: &[&str]) {
    for to in addresses {
        until(&format!("{to} is reachable"), || reaches(from, to), |reaches| *reaches).await;
    }
}

/// Runs a shell script in a namespace and asserts that every command succeeds.
pub(crate) fn shell(namespace: &Path, script: &str) {
    run_in(namespace, "bash", &["-ec", script]);
}

pub(crate) fn block_on<T>(work: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(work)
}

/// Polls `probe` until its result satisfies `holds`, and returns that result.
pub(crate) async fn until<T: std::fmt::Debug>(
    what: &str,
    probe: impl Fn() -> T,
    holds: impl Fn(&T) -> bool,
) -> T {
    let begin = Instant::now();
    loop {
        let seen = probe();
        if holds(&seen) {
            return seen;
        }
        assert!(begin.elapsed() < Duration::from_secs(60), "{what}: {seen:#?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
