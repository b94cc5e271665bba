//! Checks whether a task listens on the ports that its HTTP routes use.
//!
//! The check reads the task's TCP table, so a working server sees no extra connections, except
//! for one test handshake on a port that has or probably needs TLS, and one empty connection to a
//! port that the task waits for (see [`AcceptProbes`]).
//!
//! While a task waits for its ports, the socket counters of its network namespace are polled, and a
//! change triggers the check. Reading the table itself makes the kernel walk all of the host's
//! connections, which is too slow to repeat at that rate. For the same reason, a task whose ports
//! work is checked rarely while its counters stay the same.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use shoal_files::procfs::{self, TcpState};
use shoal_proto::v1::{HttpRoute, PortGate, RoutedPort, Task, TaskState, TaskStatus};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::accept_probe::{AcceptProbes, Listener};
use crate::node::{Assigned, Node, RoutedTask};
use crate::span;

const CHECK_INTERVAL: Duration = Duration::from_secs(15);
/// Maximum interval between the checks of a task whose ports work and whose counters are unchanged.
const SETTLED_INTERVAL: Duration = Duration::from_secs(120);
/// First interval between the checks of a closed port, which a starting server is about to open.
const INITIAL_INTERVAL: Duration = Duration::from_millis(50);
/// Interval for polling the socket counters of a task that waits for its ports.
const COUNTER_POLL_INTERVAL: Duration = Duration::from_millis(40);
/// Maximum interval between the checks of a waiting task. The counters miss a port that firewall
/// rules forward, and a listener that replaces another socket.
const MAX_WAITING_INTERVAL: Duration = Duration::from_secs(1);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);
/// Connect timeout for a waiting task, whose next check must not be delayed by dropped packets.
const WAITING_CONNECT_TIMEOUT: Duration = Duration::from_millis(20);
/// Maximum number of sockets that are read from each table.
const MAX_LISTENERS: usize = 4096;
/// Maximum number of open ports that are suggested in place of a closed port.
const MAX_OTHER_PORTS: usize = 4;
/// Maximum number of different TLS settings that are tested per port.
const MAX_TLS_CHECKS: usize = 32;
/// The result of a TLS check that has found no problem.
const TLS_WORKS: i32 = 0;

/// Publishes the routes of the local tasks to their [`PortWatcher`]s.
pub(super) fn assign(node: &Node, assigned: &Assigned) {
    let node_id = node.id.to_string();
    let routed = assigned.tasks().filter_map(|task| {
        let service = assigned.frontends.get(&task.service_id)?;
        if service.routes.iter().all(|route| route.target_port().is_none()) {
            return None;
        }
        let endpoint = assigned.endpoints.get(&task.id);
        let address =
            endpoint.and_then(|endpoint| assigned.routed_address(service, endpoint, &node_id));
        let is_on_host = endpoint.is_some_and(|endpoint| endpoint.host_network);
        let service = Arc::clone(service);
        let routed = RoutedTask { service, spec_version: task.spec_version, address, is_on_host };
        Some((task.id.clone(), routed))
    });
    let new: BTreeMap<_, _> = routed.collect();
    if *node.routed_ports.borrow() != new {
        node.routed_ports.send_replace(new);
    }
}

/// Watches the routed ports of one task. It has no timer while the task has no routes.
pub(super) struct PortWatcher {
    assigned: watch::Receiver<BTreeMap<String, RoutedTask>>,
    routed: Option<RoutedTask>,
    interval: Duration,
    next_check: Instant,
    /// The task's [`socket_counts`] before the last check.
    counts: SocketCounts,
    /// The time until which unchanged counters confirm the last check.
    settled_until: Instant,
    probes: AcceptProbes,
}

impl PortWatcher {
    pub(super) fn new(node: &Node) -> Self {
        Self {
            assigned: node.routed_ports.subscribe(),
            routed: None,
            interval: INITIAL_INTERVAL,
            next_check: Instant::now(),
            counts: SocketCounts::default(),
            settled_until: Instant::now(),
            probes: AcceptProbes::default(),
        }
    }

    /// Returns the routed ports of a container that has just started, as closed. Those that it must
    /// wait for are marked as expected.
    pub(super) fn initial_ports(&self, task: &Task, known: &[RoutedPort]) -> Vec<RoutedPort> {
        let assigned = self.assigned.borrow();
        let ports = assigned.get(&task.id).map(target_ports).unwrap_or_default();
        let closed = |port: u16| RoutedPort {
            port: port.into(),
            expected: is_expected(port.into(), known, task.port_gate.as_ref()),
            ..RoutedPort::default()
        };
        ports.into_iter().map(closed).collect()
    }

    /// Returns the state of the ports once it differs from `status`. It is cancel-safe.
    pub(super) async fn changed(&mut self, task: &Task, status: &TaskStatus) -> Vec<RoutedPort> {
        let pid = status.pid;
        let is_waiting = status.awaits_ports();
        loop {
            let routed = self.assigned.borrow_and_update().get(&task.id).cloned();
            if routed != self.routed {
                self.routed = routed;
                self.check_soon();
            }
            if is_waiting && self.routed.is_none() {
                self.probes.clear();
                return Vec::new();
            }
            tokio::select! {
                Ok(()) = self.assigned.changed() => continue,
                () = sleep_until(self.next_check), if self.routed.is_some() => {}
                () = until_counts_differ(pid, self.counts), if is_waiting => {}
                () = self.probes.until_any_ends(), if is_waiting => {}
                else => std::future::pending::<()>().await,
            }

            let Some(routed) = &self.routed else { continue };
            let counts = socket_counts(pid);
            let is_confirmed = counts == self.counts && Instant::now() < self.settled_until;
            if is_confirmed && is_working(status) {
                self.next_check = Instant::now() + CHECK_INTERVAL;
                continue;
            }

            let gate = task.port_gate.as_ref();
            let found = Box::pin(check(routed, status, gate, &mut self.probes)).await;
            self.counts = counts;
            // The check of a waiting task omits the TLS handshakes.
            let validity = if is_waiting { Duration::ZERO } else { SETTLED_INTERVAL };
            self.settled_until = Instant::now() + validity;

            // A server that is ready must not be reported as not accepting connections.
            if self.probes.is_result_imminent() {
                self.interval = INITIAL_INTERVAL;
                self.next_check = Instant::now() + self.interval;
                continue;
            }

            let longest = if is_waiting { MAX_WAITING_INTERVAL } else { CHECK_INTERVAL };
            self.interval = match found.iter().flatten().all(|port| port.open) {
                true => longest,
                false => longest.min(self.interval * 5 / 4),
            };
            self.next_check = Instant::now() + self.interval;

            if let Some(found) = found.filter(|found| *found != status.routed_ports) {
                if is_waiting {
                    // If the wait is over, the TLS checks are due.
                    self.next_check = Instant::now();
                }
                return found;
            }
        }
    }

    fn check_soon(&mut self) {
        self.interval = INITIAL_INTERVAL;
        self.next_check = Instant::now();
        self.settled_until = Instant::now();
    }
}

/// Returns whether a task has routed ports, all of which are open and have passed their TLS checks.
fn is_working(status: &TaskStatus) -> bool {
    let works = |port: &RoutedPort| {
        port.open && port.tls_checks.values().all(|result| *result == TLS_WORKS)
    };
    !status.routed_ports.is_empty() && status.routed_ports.iter().all(works)
}

fn target_ports(task: &RoutedTask) -> BTreeSet<u16> {
    task.routes().iter().filter_map(HttpRoute::target_port).collect()
}

/// Returns whether a task is expected to open a port. What it has reported about the port stands.
/// `gate` decides about any other port, and is `None` if the task does not wait.
fn is_expected(port: u32, known: &[RoutedPort], gate: Option<&PortGate>) -> bool {
    match known.iter().find(|routed| routed.port == port) {
        Some(routed) => routed.expected || routed.open,
        None => gate.is_some_and(|gate| !gate.unused_ports.contains(&port)),
    }
}

/// Returns whether a task is expected to open a port, and has not been seen to do so.
fn is_awaited(port: u32, known: &[RoutedPort], gate: Option<&PortGate>) -> bool {
    let is_open = known.iter().any(|routed| routed.port == port && routed.open);
    !is_open && is_expected(port, known, gate)
}

/// Stops expecting the closed ports of a waiting task if its open ports suffice.
pub(super) fn waive_closed_ports(status: &mut TaskStatus, gate: &PortGate) {
    // The container of a running task waits only after a manual restart, which changes no spec.
    let needs_one_port = gate.any_routed_port || status.state() == TaskState::Running;
    let has_open_port = status.routed_ports.iter().any(|port| port.open);
    if (needs_one_port && has_open_port) || (gate.any_listener && status.has_listener()) {
        for port in &mut status.routed_ports {
            port.expected = port.open;
        }
    }
}

/// The numbers of listening and connected TCP sockets in a network namespace, for IPv4 and IPv6.
type SocketCounts = [Option<u32>; 2];

/// Returns the socket counts of a process. The kernel keeps them, so reading them does not block.
fn socket_counts(pid: u32) -> SocketCounts {
    ["sockstat", "sockstat6"].map(|name| {
        parse_socket_count(&fs::read_to_string(format!("/proc/{pid}/net/{name}")).ok()?)
    })
}

/// Returns the number in the line "TCP: inuse 3" or "TCP6: inuse 3".
fn parse_socket_count(sockstat: &str) -> Option<u32> {
    let line = sockstat.lines().find(|line| line.starts_with("TCP"))?;
    line.split_ascii_whitespace().nth(2)?.parse().ok()
}

async fn until_counts_differ(pid: u32, known: SocketCounts) {
    loop {
        sleep(COUNTER_POLL_INTERVAL).await;
        if socket_counts(pid) != known {
            return;
        }
    }
}

/// Returns a port on which a service's task accepts connections in its own network namespace.
pub(super) async fn any_open(task: &Task, pid: u32) -> Option<RoutedPort> {
    if task.job_iteration > 0 || task.networks.is_empty() {
        return None;
    }
    let sockets = span::spawn_blocking(move || listeners(pid)).await.ok()?.ok()?;
    let socket = sockets.iter().find(|socket| is_public(socket))?;
    Some(RoutedPort { port: socket.address.port().into(), open: true, ..RoutedPort::default() })
}

/// Returns the state of the routed ports, or `None` if the process has exited.
async fn check(
    task: &RoutedTask,
    status: &TaskStatus,
    gate: Option<&PortGate>,
    probes: &mut AcceptProbes,
) -> Option<Vec<RoutedPort>> {
    let pid = status.pid;
    let known = &status.routed_ports;
    let is_waiting = status.awaits_ports();
    let gate = gate.filter(|_| is_waiting);
    let connect_timeout = if is_waiting { WAITING_CONNECT_TIMEOUT } else { CONNECT_TIMEOUT };

    let mut awaited = target_ports(task);
    awaited.retain(|port| is_waiting && is_awaited((*port).into(), known, gate));
    probes.retain(&awaited);
    // Collect the results first, so that the table shows a listener's state after a reset.
    let _ = probes.until_any_ends().now_or_never();

    let sockets = span::spawn_blocking(move || listeners(pid)).await.ok()?.ok()?;
    let public: Vec<Listener> = sockets.iter().copied().filter(is_public).collect();
    let public_ports: BTreeSet<u16> = public.iter().map(|socket| socket.address.port()).collect();

    let mut found = Vec::new();
    for port in target_ports(task) {
        let is_on_port = |socket: &Listener| socket.address.port() == port;
        let own: Vec<Listener> = public.iter().copied().filter(is_on_port).collect();
        let is_listening = !own.is_empty();
        let is_served = match awaited.contains(&port) {
            true => probes.has_accepted(pid, port, &own),
            false => is_listening,
        };
        let open =
            is_served || (!is_listening && is_forwarded(task, port, pid, connect_timeout).await);
        let is_closed = !open && !is_listening;

        // A handshake must not delay the end of the wait.
        let tls_checks = match open && !is_waiting {
            true => check_tls(task, port, known).await,
            false => BTreeMap::new(),
        };
        // The other ports of a host are not the task's.
        let others = public_ports.iter().filter(|_| is_closed && !task.is_on_host);
        found.push(RoutedPort {
            port: port.into(),
            open,
            expected: open || is_expected(port.into(), known, gate),
            tls_checks,
            loopback_only: is_closed && sockets.iter().any(is_on_port),
            not_accepting: !open && is_listening,
            other_ports: others.take(MAX_OTHER_PORTS).map(|port| u32::from(*port)).collect(),
        });
    }
    Some(found)
}

fn is_public(socket: &Listener) -> bool {
    !socket.address.ip().is_loopback()
}

/// Returns whether a port takes connections without a listener of its own. A container can forward
/// it with firewall rules.
async fn is_forwarded(task: &RoutedTask, port: u16, pid: u32, limit: Duration) -> bool {
    let Some(address) = task.address else { return false };
    if !matches!(timeout(limit, TcpStream::connect((address, port))).await, Ok(Ok(_))) {
        return false;
    }

    // The connection may have reached a listener that has opened since the table was read.
    let Ok(Ok(sockets)) = span::spawn_blocking(move || listeners(pid)).await else { return false };
    !sockets.iter().any(|socket| is_public(socket) && socket.address.port() == port)
}

/// Tests the TLS settings of the routes to `port`, except those that are `known` to work.
async fn check_tls(task: &RoutedTask, port: u16, known: &[RoutedPort]) -> BTreeMap<String, i32> {
    let known = known.iter().find(|routed| routed.port == u32::from(port));
    let files = &task.service.password_files;
    let mut probes = BTreeMap::new();

    for route in task.routes() {
        let Some((key, address)) = route.tls_check_key().zip(task.address) else { continue };
        // A restarted agent lacks the files until a manager sends them.
        let has_ca = route.backend_ca().is_none_or(|ca| files.contains_key(&ca.payload_id));
        if route.target_port() != Some(port) || !has_ca || probes.len() == MAX_TLS_CHECKS {
            continue;
        }
        let works = known.is_some_and(|known| known.tls_checks.get(&key) == Some(&TLS_WORKS));
        probes.insert(key.clone(), async move {
            let probe = shoal_ingress::probe_tls(route, files, (address, port).into());
            (key, if works { TLS_WORKS } else { probe.await.map_or(TLS_WORKS, i32::from) })
        });
    }
    join_all(probes.into_values()).await.into_iter().collect()
}

/// Returns the listening TCP sockets in the network namespace of a process.
fn listeners(pid: u32) -> io::Result<Vec<Listener>> {
    let open = |name| File::open(format!("/proc/{pid}/net/{name}"));
    let tables = [open("tcp")?].into_iter().chain(open("tcp6").ok());
    // The kernel lists the listening sockets first.
    let read = |table| BufReader::new(table).lines().skip(1).map_while(|line| parse(&line.ok()?));
    Ok(tables.flat_map(|table| read(table).take(MAX_LISTENERS)).collect())
}

/// Returns the socket in a line of proc_net_tcp(5), if it is listening.
fn parse(line: &str) -> Option<Listener> {
    let socket = procfs::socket(line).filter(|socket| socket.state == TcpState::Listen)?;
    let local = socket.local_address;
    Some(Listener {
        address: SocketAddr::new(local.ip().to_canonical(), local.port()),
        // The receive queue of a listener is the number of connections that wait to be accepted.
        has_queue: socket.rx_queue > 0,
        inode: socket.inode,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn task_waits_for_ports_unless_they_are_unused() {
        let gate = PortGate { unused_ports: vec![81], ..PortGate::default() };
        let known = [
            RoutedPort { port: 82, ..RoutedPort::default() },
            RoutedPort { port: 83, expected: true, ..RoutedPort::default() },
        ];
        let expected = |gate| [80, 81, 82, 83].map(|port| is_expected(port, &known, gate));
        assert_eq!(expected(Some(&gate)), [true, false, false, true]);
        assert_eq!(expected(None), [false, false, false, true]);
    }

    #[test]
    fn gate_decides_which_open_ports_suffice() {
        let all = PortGate::default();
        let routed = PortGate { any_routed_port: true, ..PortGate::default() };
        let listener = PortGate { any_listener: true, ..PortGate::default() };
        for (case, gate, state, listens_on, is_ready) in [
            ("update", &all, TaskState::Starting, Some(80), false),
            ("manual restart", &all, TaskState::Running, Some(80), true),
            ("replacement", &routed, TaskState::Starting, Some(80), true),
            ("replacement on another port", &routed, TaskState::Starting, Some(90), false),
            ("any listener", &listener, TaskState::Starting, Some(90), true),
            ("no listener", &listener, TaskState::Starting, None, false),
        ] {
            let ports = [80, 81].map(|port| RoutedPort {
                port,
                open: listens_on == Some(port),
                expected: true,
                other_ports: Vec::from_iter(listens_on),
                ..RoutedPort::default()
            });
            let mut status = TaskStatus { routed_ports: ports.to_vec(), ..TaskStatus::default() };
            status.set_state(state);

            waive_closed_ports(&mut status, gate);
            assert_eq!(status.missing_port().is_none(), is_ready, "{case}");
        }
    }

    #[test]
    fn only_working_ports_may_skip_a_check() {
        let port = |open, tls| RoutedPort {
            open,
            tls_checks: [(String::new(), tls)].into(),
            ..RoutedPort::default()
        };
        for (routed_ports, expected) in [
            (vec![], false),
            (vec![port(true, TLS_WORKS)], true),
            (vec![port(true, TLS_WORKS), port(false, TLS_WORKS)], false),
            (vec![port(true, TLS_WORKS + 1)], false),
        ] {
            let status = TaskStatus { routed_ports, ..TaskStatus::default() };
            assert_eq!(is_working(&status), expected, "{status:?}");
        }
    }

    #[test]
    fn parses_socket_counts_of_both_families() {
        assert_eq!(parse_socket_count("sockets: used 9\nTCP: inuse 3 orphan 0 tw 1\n"), Some(3));
        assert_eq!(parse_socket_count("TCP6: inuse 2\nUDP6: inuse 7\n"), Some(2));
    }

    #[test]
    fn parses_listeners_of_both_families() {
        for (local, expected) in [
            ("00000000", "0.0.0.0:80"),
            ("0100007F", "127.0.0.1:80"),
            ("00000000000000000000000001000000", "[::1]:80"),
            ("0000000000000000FFFF00000100007F", "127.0.0.1:80"),
        ] {
            let line =
                |state| format!(" 0: {local}:0050 00000000:0 {state} 0:0000000A 00:0 0 33 0 77 1");
            let address = expected.parse().unwrap();
            assert_eq!(parse(&line("0A")), Some(Listener { address, has_queue: true, inode: 77 }));
            assert_eq!(parse(&line("01")), None);
        }
    }
}
