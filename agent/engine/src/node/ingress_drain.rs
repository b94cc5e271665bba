//! Delays the stop of a task until the HTTP ingress has finished its requests to the task.
//!
//! A proxy closes its connections to a withdrawn endpoint as soon as they are idle. The task's own
//! TCP table therefore shows when all proxies are done, without any message between the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use shoal_files::procfs::{self, TcpState};
use shoal_lock::Mutex;
use shoal_network::Desired;
use shoal_proto::api::time::std_duration;
use shoal_proto::net::NODE_SUBNET;
use shoal_proto::v1::HttpRoute;
use tokio::time::{Instant, sleep};

const DEFAULT_DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The states in which a response may still be unsent.
const BUSY_STATES: [TcpState; 3] = [TcpState::Established, TcpState::SynRecv, TcpState::FinWait1];

#[derive(Default)]
pub(crate) struct IngressDrain(Mutex<State>);

#[derive(Default)]
struct State {
    /// The drain timeout of each routed port, by task ID. Entries outlive their routes, because a
    /// service loses its routes at the moment that it is removed.
    tasks: BTreeMap<String, BTreeMap<u16, Duration>>,
    /// The addresses from which proxies connect, besides overlay addresses: those of the nodes and
    /// the gateways.
    proxies: BTreeSet<Ipv4Addr>,
}

impl IngressDrain {
    /// Records the routes of local tasks, by task ID.
    pub(crate) fn update<'a>(
        &self,
        tasks: impl Iterator<Item = (&'a str, &'a [HttpRoute])>,
        network: &Desired,
    ) {
        let mut state = self.0.lock();
        for (task, routes) in tasks {
            let mut ports: BTreeMap<u16, Duration> = BTreeMap::new();
            for route in routes {
                let Some(port) = route.target_port() else { continue };
                let timeout =
                    route.drain_timeout.as_ref().map_or(DEFAULT_DRAIN_TIMEOUT, std_duration);
                let longest = ports.entry(port).or_default();
                *longest = timeout.max(*longest);
            }
            state.tasks.entry(task.to_owned()).or_default().extend(ports);
        }
        if !state.tasks.is_empty() {
            let nodes = network.overlay.iter();
            let nodes = nodes.flat_map(|overlay| overlay.peers.keys().chain([&overlay.local_addr]));
            let gateways = network.networks.iter().map(|network| &network.gateway);
            state.proxies = nodes.chain(gateways).copied().collect();
        }
    }

    pub(crate) fn remove(&self, task: &str) {
        self.0.lock().tasks.remove(task);
    }

    /// Waits until no proxy is connected to the task whose process is `pid`, or until the drain
    /// timeouts have passed.
    pub(crate) async fn wait(&self, task: &str, pid: u32) {
        let Some(ports) = self.0.lock().tasks.remove(task) else { return };
        let start = Instant::now();
        loop {
            let mut tables = String::new();
            for name in ["tcp", "tcp6"] {
                // The file is missing once the process has exited.
                let table = tokio::fs::read_to_string(format!("/proc/{pid}/net/{name}")).await;
                tables.push_str(&table.unwrap_or_default());
            }
            let is_busy = tables.lines().filter_map(busy_connection).any(|(port, client)| {
                ports.get(&port).is_some_and(|timeout| start.elapsed() < *timeout)
                    && (NODE_SUBNET.contains(&client) || self.0.lock().proxies.contains(&client))
            });
            if !is_busy {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns the local port and the remote IPv4 address of a line of proc_net_tcp(5).
fn busy_connection(line: &str) -> Option<(u16, Ipv4Addr)> {
    let socket = procfs::socket(line).filter(|socket| BUSY_STATES.contains(&socket.state))?;
    let IpAddr::V4(client) = socket.remote_address.ip().to_canonical() else { return None };
    Some((socket.local_address.port(), client))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_open_connections_of_ipv4_and_dual_stack_servers() {
        for prefix in ["", "0000000000000000FFFF0000"] {
            let line = |state| {
                format!(
                    " 1: {prefix}0200D00A:1F40 {prefix}0100D00A:9C40 {state} 0:0 00:0 0 33 0 77"
                )
            };
            assert_eq!(busy_connection(&line("01")), Some((8000, Ipv4Addr::new(10, 208, 0, 1))));
            assert_eq!(busy_connection(&line("08")), None, "the proxy has closed it");
        }
    }
}
