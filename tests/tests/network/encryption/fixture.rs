//! Traffic that contains a marker, and a capture that searches for the marker.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Child;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use nix::sched::{CloneFlags, setns};
use serde_json::Value;
use shoal_tests::{Agent, Host, TestCluster, timeout_multiplier, until};

pub(crate) const MARKER: &[u8] = b"confidential-marker";
/// UDP port on which each [`Container`] listens.
pub(crate) const PORT: u16 = 9000;

/// Runs `work` in a network namespace. Sockets stay in the namespace in which they are created.
pub(crate) fn inside<T: Send>(namespace: &Path, work: impl FnOnce() -> T + Send) -> T {
    let enter = || {
        setns(File::open(namespace).unwrap(), CloneFlags::CLONE_NEWNET).unwrap();
        work()
    };
    thread::scope(|scope| scope.spawn(enter).join().unwrap())
}

/// Turns encryption on or off and returns the command's warnings.
pub(crate) fn set_encryption(manager: &Agent, mode: &str) -> String {
    manager.expect_exit(0, &["cluster", "update", "--encryption", mode]).stderr
}

/// Returns the cluster's mode: `ON`, `OFF` or `VERIFYING`.
pub(crate) fn mode(manager: &Agent) -> String {
    let shown: Value =
        serde_json::from_str(&manager.ctl(&["cluster", "inspect"]).stdout).unwrap_or_default();
    let mode = shown[0]["encryption"]["mode"].as_str().unwrap_or("OFF");
    mode.trim_start_matches("ENCRYPTION_MODE_").to_owned()
}

/// Creates the network `app`. Nodes stay ready while their agents are killed.
pub(crate) fn create_network(manager: &Agent) {
    manager.must(&["cluster", "update", "--node-down-after", "5m"]);
    manager.must(&["network", "create", "--subnet", "10.77.0.0/24", "app"]);
}

/// An idle container on the network `app`, in whose namespace the test opens sockets.
pub(crate) struct Container {
    pub(crate) namespace: PathBuf,
    pub(crate) address: Ipv4Addr,
    pub(crate) socket: UdpSocket,
}

impl Container {
    pub(crate) fn run(agent: &Agent) -> Self {
        let id = agent.must(&["run", "-d", "--network", "app", "busybox", "sleep", "10000"]);
        Self::find(agent, &id)
    }

    /// Opens a running container, which may be on another network.
    pub(crate) fn find(agent: &Agent, id: &str) -> Self {
        let shown = agent.must(&["inspect", "--format", "api", id.trim()]);
        let shown: Value = serde_json::from_str(&shown).unwrap();
        let address = shown[0]["networks"][0]["address"].as_str().unwrap();
        let address = address.split('/').next().unwrap().parse().unwrap();
        let pid = &shown[0]["summary"]["state"]["pid"];
        let namespace = PathBuf::from(format!("/proc/{pid}/ns/net"));
        let socket = inside(&namespace, || UdpSocket::bind((address, PORT)).unwrap());
        socket.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
        Self { namespace, address, socket }
    }

    /// Returns whether a datagram with this payload has arrived. Consumes all datagrams.
    pub(crate) fn has_received(&self, payload: &[u8]) -> bool {
        let (mut buffer, mut found) = ([0; 64], false);
        while let Ok(length) = self.socket.recv(&mut buffer) {
            found |= buffer[..length] == *payload;
        }
        found
    }

    /// Discards the datagrams of earlier probes that arrived late.
    fn discard_received(&self) {
        self.has_received(&[]);
    }

    /// Returns whether a datagram from this container reaches `other`.
    pub(crate) fn reaches(&self, other: &Self) -> bool {
        other.discard_received();
        self.socket.send_to(MARKER, (other.address, PORT)).is_ok() && other.has_received(MARKER)
    }

    /// Sends the marker to a closed port of all present and future containers, whose ICMP errors
    /// quote it. Stops when the handle is dropped.
    pub(crate) fn spray(&self) -> Sender<()> {
        let socket = inside(&self.namespace, || UdpSocket::bind("0.0.0.0:0").unwrap());
        socket.set_nonblocking(true).unwrap();
        // Packets to unused addresses wait for ARP, and must not fill the socket's buffer.
        nix::sys::socket::setsockopt(&socket, nix::sys::socket::sockopt::SndBufForce, &(16 << 20))
            .unwrap();
        let (handle, stopped) = mpsc::channel();
        thread::spawn(move || {
            while stopped.recv_timeout(Duration::from_millis(10)) == Err(RecvTimeoutError::Timeout)
            {
                for host in 2..8 {
                    let _ = socket.send_to(MARKER, (Ipv4Addr::new(10, 77, 0, host), 7));
                }
            }
        });
        handle
    }
}

/// Both ends of a TCP connection.
pub(crate) struct Connection(pub(crate) [TcpStream; 2]);

impl Connection {
    pub(crate) fn open(from: &Path, to: &Container) -> Self {
        let listener = inside(&to.namespace, || TcpListener::bind((to.address, 0)).unwrap());
        Self::through(from, listener.local_addr().unwrap(), &listener)
    }

    /// Connects to `address`, which must lead to `listener`.
    pub(crate) fn through(from: &Path, address: SocketAddr, listener: &TcpListener) -> Self {
        let connect = || inside(from, || TcpStream::connect(address));
        let client = until("the containers connect", connect, Result::is_ok).unwrap();
        let connection = Self([client, listener.accept().unwrap().0]);
        connection.exchange("when it is opened");
        connection
    }

    /// Sends full-size packets with the marker in both directions.
    pub(crate) fn exchange(&self, when: &str) {
        let [client, server] = &self.0;
        let mut data = MARKER.repeat(400);
        for (mut from, mut to) in [(client, server), (server, client)] {
            to.set_read_timeout(Some(Duration::from_secs(90) * timeout_multiplier())).unwrap();
            let result = from.write_all(&data).and_then(|()| to.read_exact(&mut data));
            assert!(result.is_ok(), "the connection should work {when}: {result:?}");
        }
    }
}

/// A tcpdump process on the switch.
pub(crate) struct Capture {
    process: Child,
    dir: tempfile::TempDir,
}

impl Capture {
    pub(crate) fn start(cluster: &TestCluster) -> Self {
        let dir = tempfile::tempdir().unwrap();
        // tcpdump's AppArmor profile only allows this file name extension.
        let file = |name: &str| File::create(dir.path().join(format!("{name}.pcap"))).unwrap();
        let mut command = cluster.switch.command("tcpdump");
        command
            .args("-Z root -i br0 -s 2000 -U --immediate-mode -w - not tcp port 2377".split(' '));
        let process = command.stdout(file("packets")).stderr(file("log")).spawn().unwrap();
        let capture = Self { process, dir };
        let log = || fs::read_to_string(capture.dir.path().join("log.pcap")).unwrap();
        until("tcpdump is listening", log, |log| log.contains("listening on"));
        capture
    }

    /// Returns whether the marker has crossed the switch. `host` sends a packet to flush the capture.
    pub(crate) fn has_marker(self, host: &Host) -> bool {
        const END: &[u8] = b"end-of-capture";
        let contains = |text: &[u8]| {
            let packets = fs::read(self.dir.path().join("packets.pcap")).unwrap();
            packets.windows(text.len()).any(|window| window == text)
        };
        let socket = inside(&host.namespace(), || UdpSocket::bind("0.0.0.0:0").unwrap());
        let flush = || socket.send_to(END, "192.0.2.2:7").is_ok() && contains(END);
        until("the capture is complete", flush, |is_complete| *is_complete);
        contains(MARKER)
    }
}

impl Drop for Capture {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Sends a VXLAN packet from `attacker` with the addresses of a node and its container. Returns
/// whether it reaches the victim.
pub(crate) fn inject(
    attacker: &Host,
    from: (&Agent, &Container),
    to: (&Agent, &Container),
) -> bool {
    const PAYLOAD: &[u8] = b"forged";
    let [source, node] =
        [from.0, to.0].map(|agent| agent.host.address().parse::<Ipv4Addr>().unwrap());
    let spoof = format!(
        "sysctl -qw net.ipv4.conf.all.arp_ignore=1 net.ipv4.conf.all.arp_announce=2; \
         ip address replace {source} dev lo"
    );
    let _ = attacker.run("sh", &["-c", &spoof]);
    let vxlan = [8, 0, 0, 0, 0, 0x09, 0x49, 0];
    let ethernet = [&[2, 0x42][..], &node.octets(), &[2, 0x42], &source.octets(), &[8, 0]].concat();
    let mut ip = vec![0x45, 0, 0, 28 + PAYLOAD.len() as u8, 0, 0, 0, 0, 64, 17, 0, 0];
    ip.extend([from.1.address.octets(), to.1.address.octets()].concat());
    let sum: u32 = ip.chunks(2).map(|pair| u32::from(pair[0]) << 8 | u32::from(pair[1])).sum();
    ip[10..12].copy_from_slice(&(!((sum & 0xffff) + (sum >> 16)) as u16).to_be_bytes());
    let udp = [PORT, PORT, 8 + PAYLOAD.len() as u16, 0].map(u16::to_be_bytes).concat();
    let socket = inside(&attacker.namespace(), || UdpSocket::bind((source, 0)).unwrap());
    to.1.discard_received();
    socket.send_to(&[&vxlan[..], &ethernet, &ip, &udp, PAYLOAD].concat(), (node, 2377)).unwrap();
    to.1.has_received(PAYLOAD)
}
