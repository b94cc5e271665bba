//! Identifies the process that has bound a host port, for error messages.

mod scan_budget;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use shoal_files::procfs::{self, TcpNetEntry, TcpState};
use shoal_lock::Mutex;

use scan_budget::Budget;

use crate::model::desired::Protocol;

/// How long a socket list is cached. Reading it takes milliseconds, so ports that are checked
/// together share one.
const CACHE_TTL: Duration = Duration::from_millis(200);

/// A socket's inode and address.
type Listener = (String, IpAddr);
/// Listening sockets by port.
type Listeners = BTreeMap<u16, Vec<Listener>>;

/// Cached socket lists and the times at which they were read.
static LISTENER_CACHE: Mutex<BTreeMap<Protocol, (Instant, Listeners)>> =
    Mutex::new(BTreeMap::new());
static SOCKET_BUDGET: Budget = Budget::new();
static PROCESS_BUDGET: Budget = Budget::new();
/// Cached socket inode and process description for each port.
static PROCESS_CACHE: Mutex<BTreeMap<(Protocol, u16), (String, String)>> =
    Mutex::new(BTreeMap::new());

/// The search exceeded its time budget.
#[derive(Debug, PartialEq, Eq)]
struct TimedOut;

/// Returns the procfs files that list the protocol's sockets.
fn tables(protocol: Protocol) -> &'static [&'static str] {
    match protocol {
        Protocol::Tcp => &["/proc/thread-self/net/tcp", "/proc/thread-self/net/tcp6"],
        Protocol::Udp => &["/proc/thread-self/net/udp", "/proc/thread-self/net/udp6"],
        Protocol::Sctp => &[],
    }
}

/// Returns the sockets listening on a port that was just found to be in use.
fn listening(protocol: Protocol, port: u16) -> Vec<Listener> {
    let mut seen = LISTENER_CACHE.lock();
    let is_known =
        |(at, ports): &(Instant, Listeners)| at.elapsed() < CACHE_TTL && ports.contains_key(&port);
    // If the time budget is exhausted, fall back to the cached list.
    if !seen.get(&protocol).is_some_and(is_known)
        && let Ok(ports) = SOCKET_BUDGET.spend(|deadline| listeners(protocol, deadline))
    {
        seen.insert(protocol, (Instant::now(), ports));
    }
    seen.get(&protocol).and_then(|(_, ports)| ports.get(&port)).cloned().unwrap_or_default()
}

fn listeners(protocol: Protocol, deadline: Instant) -> Result<Listeners, TimedOut> {
    let mut found = Listeners::new();
    for table in tables(protocol).iter().filter_map(|table| File::open(table).ok()) {
        check_deadline(deadline)?;
        for line in BufReader::new(table).lines().map_while(Result::ok).skip(1) {
            check_deadline(deadline)?;

            let Some(socket) = procfs::socket(&line) else { continue };
            // Listening sockets are listed first.
            if protocol == Protocol::Tcp && socket.state != TcpState::Listen {
                break;
            }
            let listener = (socket.inode.to_string(), address(&socket));
            found.entry(socket.local_address.port()).or_default().push(listener);
        }
    }
    Ok(found)
}

fn check_deadline(deadline: Instant) -> Result<(), TimedOut> {
    if Instant::now() < deadline { Ok(()) } else { Err(TimedOut) }
}

/// Returns whether the port has listeners and all of them are bound to loopback addresses.
pub(crate) fn is_loopback_only(protocol: Protocol, port: u16) -> bool {
    let found = listening(protocol, port);
    !found.is_empty() && found.iter().all(|(_, address)| address.is_loopback())
}

/// Returns the local address of a socket, as IPv4 if it is IPv4-mapped.
fn address(socket: &TcpNetEntry) -> IpAddr {
    socket.local_address.ip().to_canonical()
}

/// Describes the port's listener, as in `nginx (pid 4711, nginx.service) at 0.0.0.0:80`. Returns
/// `None` if no listener is found.
pub fn owner(protocol: Protocol, port: u16) -> Option<String> {
    owner_at(protocol, port, |_| true)
}

/// Like [`owner`], but only for a listener whose address `matches`.
pub(crate) fn owner_at(
    protocol: Protocol,
    port: u16,
    matches: impl Fn(IpAddr) -> bool,
) -> Option<String> {
    let (inode, address) = listening(protocol, port).into_iter().find(|(_, at)| matches(*at))?;
    let mut programs = PROCESS_CACHE.lock();
    let known = programs.get(&(protocol, port)).filter(|(known, _)| *known == inode).cloned();
    let search = || PROCESS_BUDGET.spend(|deadline| find_process(&inode, deadline));
    let program = match known.map_or_else(search, |(_, program)| Ok(Some(program))) {
        Ok(Some(program)) => {
            programs.insert((protocol, port), (inode, program.clone()));
            program
        }
        // Kernel sockets have no process. Processes outside our PID namespace are not visible
        // either.
        Ok(None) => "the kernel (for example NFS)".to_owned(),
        Err(TimedOut) => "an unidentified process (see `ss -lnp`)".to_owned(),
    };
    Some(format!("{program} at {}", SocketAddr::new(address, port)))
}

/// Returns the name, PID and systemd unit of the process that has the socket open.
fn find_process(inode: &str, deadline: Instant) -> Result<Option<String>, TimedOut> {
    let wanted = format!("socket:[{inode}]");
    for process in fs::read_dir("/proc").into_iter().flatten().flatten() {
        check_deadline(deadline)?;
        let name = process.file_name();
        let Some(pid) = name.to_str().and_then(|name| name.parse::<u32>().ok()) else { continue };

        for descriptor in fs::read_dir(process.path().join("fd")).into_iter().flatten().flatten() {
            check_deadline(deadline)?;
            if fs::read_link(descriptor.path()).is_ok_and(|target| target.as_os_str() == &*wanted) {
                let read = |file| fs::read_to_string(process.path().join(file)).unwrap_or_default();
                let command = read("comm");
                let cgroups = read("cgroup");
                let unit = unit(&cgroups).map(|unit| format!(", {unit}")).unwrap_or_default();
                return Ok(Some(format!("{} (pid {pid}{unit})", command.trim())));
            }
        }
    }
    Ok(None)
}

/// Returns the innermost systemd service in a process's cgroup list (`HIERARCHY:CONTROLLERS:PATH`,
/// cgroups(7)). This is the unit that the operator would stop.
fn unit(cgroups: &str) -> Option<&str> {
    let paths = cgroups.lines().filter_map(|line| line.splitn(3, ':').nth(2));
    paths.flat_map(|path| path.split('/')).rfind(|part| part.ends_with(".service"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_listener_pid_and_address() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let own = listener.local_addr().unwrap();
        // The cache may still list another test's socket on this port.
        for (_, ports) in LISTENER_CACHE.lock().values_mut() {
            ports.remove(&own.port());
        }
        let owner = owner(Protocol::Tcp, own.port()).unwrap();
        let pid = format!(" (pid {}", std::process::id());
        assert!(owner.contains(&pid) && owner.ends_with(&format!(" at {own}")), "{owner}");
    }

    #[test]
    fn detects_hundreds_of_loopback_listeners() {
        let held: Vec<_> =
            (0..500).map(|_| std::net::TcpListener::bind("127.0.0.1:0").unwrap()).collect();
        let mut ports = held.iter().map(|socket| socket.local_addr().unwrap().port());
        assert!(ports.all(|port| is_loopback_only(Protocol::Tcp, port)));
    }

    #[test]
    fn searches_stop_at_deadline() {
        assert_eq!(find_process("1", Instant::now()), Err(TimedOut));
        assert_eq!(listeners(Protocol::Tcp, Instant::now()), Err(TimedOut));
    }

    #[test]
    fn finds_innermost_systemd_unit() {
        for (cgroups, expected) in [
            ("0::/system.slice/nginx.service\n", Some("nginx.service")),
            ("0::/user.slice/user@7.service/app.slice/web.service/sub\n", Some("web.service")),
            ("4:memory:/\n1:name=systemd:/system.slice/ntp.service\n", Some("ntp.service")),
            ("0::/user.slice/session-2.scope\n", None),
            ("", None),
        ] {
            assert_eq!(unit(cgroups), expected, "{cgroups}");
        }
    }

    #[test]
    fn parses_native_endian_addresses() {
        for (words, expected) in [
            (vec![[127, 0, 0, 1]], "127.0.0.1"),
            (vec![[0; 4], [0; 4], [0; 4], [0, 0, 0, 1]], "::1"),
            (vec![[0; 4], [0; 4], [0, 0, 0xff, 0xff], [127, 0, 0, 5]], "127.0.0.5"),
            (vec![[0; 4]], "0.0.0.0"),
        ] {
            let words = words.into_iter().map(|word| format!("{:08X}", u32::from_ne_bytes(word)));
            let local: String = words.collect();
            let line = format!("  0: {local}:1F90 00000000:0000 0A 0:0 00:0 0 33 0 77");
            let address = |line: &str| procfs::socket(line).as_ref().map(address);
            assert_eq!(address(&line), expected.parse().ok(), "{line}");
        }
    }
}
