//! The proxy process. It keeps serving its last configuration while the agent is stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CStr;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixListener as StdUnixListener;
use std::sync::Arc;
use std::time::Duration;

use nix::net::if_::if_nameindex;
use shoal_proxy_process::protocol::{self, DRAIN, HAND_OVER, OK, SOCKET};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::config::{DnsClient, ListenerUpdate, Settings};
use super::published_ports::{PublishedPorts, SharedSocket};
use super::sockets::{SocketId, id};
use super::{GET_COUNTERS, PROFILE, SET_DNS, SET_LISTENERS};
use crate::proxy::dns::{Dns, PoolsByClient, SocketPool};

/// Interval between checks for whether anything is left to serve, while no agent is connected.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between checks for whether all clients have disconnected.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs the proxy and exits if this process was started as the proxy, and returns otherwise. Must
/// be called first in `main`. `confine` applies a seccomp profile in Docker's format.
pub fn run_if_proxy(confine: fn(&str) -> io::Result<()>) {
    PROFILE.run_if_selected(confine, run);
}

fn run(agents: StdUnixListener) -> io::Result<()> {
    // One thread is enough because the kernel splices the data. DNS has its own thread.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async { serve(UnixListener::from_std(agents)?).await })
}

/// Serves until an agent requests a drain, or until there is neither an agent nor anything to
/// serve.
async fn serve(agents: UnixListener) -> io::Result<()> {
    let mut server = Server::new()?;
    loop {
        match timeout(IDLE_CHECK_INTERVAL, agents.accept()).await {
            Ok(Ok((mut agent, _))) => {
                let must_drain = server.handle_agent(&mut agent).await.is_ok();
                if must_drain {
                    break;
                }
                // The agent disconnected, possibly in the middle of an update.
                server.unassigned.clear();
            }
            Ok(Err(_)) => sleep(POLL_INTERVAL).await,
            // No agent has connected during the interval.
            Err(_) if server.is_unused() => return Ok(()),
            Err(_) => {}
        }
    }

    drop(agents);
    server.drain().await;
    Ok(())
}

struct Server {
    dns: Dns,
    ports: PublishedPorts,
    /// Received sockets that have not been assigned a role yet.
    unassigned: BTreeMap<SocketId, OwnedFd>,
    listening: BTreeMap<SocketId, ActiveListener>,
    pools: BTreeMap<Vec<SocketId>, Arc<SocketPool>>,
    has_remote_backends: bool,
    /// Name prefix of the containers' veth interfaces. Empty until an agent has sent it.
    devices: String,
}

struct ActiveListener {
    /// The socket, for handover to the next process.
    socket: SharedSocket,
    /// Whether the socket serves a published port rather than DNS.
    is_port: bool,
    task: JoinHandle<()>,
}

impl Server {
    fn new() -> io::Result<Self> {
        Ok(Self {
            dns: Dns::new()?,
            ports: PublishedPorts::new(),
            unassigned: BTreeMap::new(),
            listening: BTreeMap::new(),
            pools: BTreeMap::new(),
            has_remote_backends: false,
            devices: String::new(),
        })
    }

    /// Handles an agent's requests until it requests a drain. Returns an error if the agent
    /// disconnects or sends an invalid frame.
    async fn handle_agent(&mut self, agent: &mut UnixStream) -> io::Result<()> {
        loop {
            let frame = protocol::receive(agent).await?;
            match (frame.kind, frame.socket) {
                (SOCKET, Some(socket)) => {
                    self.unassigned.insert(id(&socket)?, socket);
                    continue;
                }
                (HAND_OVER, _) => {
                    for listening in self.listening.values() {
                        protocol::send_socket(agent, listening.socket.as_fd()).await?;
                    }
                }
                (SET_DNS, _) => self.dns.update(serde_json::from_slice(&frame.payload)?),
                (SET_LISTENERS, _) => self.listen(serde_json::from_slice(&frame.payload)?).await?,
                (GET_COUNTERS, _) => {
                    protocol::send(agent, OK, &serde_json::to_vec(self.dns.counters())?).await?;
                    continue;
                }
                (DRAIN, _) => {
                    self.stop_listening().await;
                    // The agent may not wait for the response.
                    let _ = protocol::send(agent, OK, &[]).await;
                    return Ok(());
                }
                _ => return Err(io::ErrorKind::InvalidData.into()),
            }
            protocol::send(agent, OK, &[]).await?;
        }
    }

    /// Closes the removed sockets, replaces backends and starts serving the new sockets.
    async fn listen(&mut self, update: ListenerUpdate) -> io::Result<()> {
        let ListenerUpdate { is_complete, mut closed, gateways, ports, settings } = update;
        let Settings { has_remote_backends, devices, dns_clients } = settings;
        self.set_dns_clients(dns_clients)?;
        self.has_remote_backends = has_remote_backends;
        self.devices = devices;

        if is_complete {
            let listed: BTreeSet<_> = ports.iter().map(|(id, _)| id).chain(&gateways).collect();
            closed.extend(self.listening.keys().filter(|id| !listed.contains(id)));
        }
        for id in closed {
            self.close(id).await;
        }

        // Sockets without backends serve DNS.
        let ports = ports.into_iter().map(|(id, backends)| (id, Some(backends)));
        for (id, backends) in gateways.into_iter().map(|id| (id, None)).chain(ports) {
            let targets = backends.map(|backends| self.ports.set_backends(id, backends));
            if self.listening.contains_key(&id) {
                continue;
            }
            let socket = self.unassigned.remove(&id).ok_or(io::ErrorKind::InvalidData)?;
            let is_port = targets.is_some();
            let (socket, task) = match targets {
                Some(targets) => self.ports.serve(id, socket, targets)?,
                None => (Arc::new(socket.try_clone()?) as SharedSocket, self.dns.serve(socket)?),
            };
            self.listening.insert(id, ActiveListener { socket, is_port, task });
        }
        self.unassigned.clear();
        Ok(())
    }

    /// Assigns upstream sockets to their clients, and closes those that are no longer listed.
    fn set_dns_clients(&mut self, clients: Vec<DnsClient>) -> io::Result<()> {
        let mut pools = BTreeMap::new();
        let mut by_client = PoolsByClient::new();
        for DnsClient { addresses, sockets } in clients {
            let pool = match self.pools.get(&sockets) {
                Some(pool) => Arc::clone(pool),
                None => {
                    let received = sockets.iter().filter_map(|id| self.unassigned.remove(id));
                    Arc::new(SocketPool::new(received.collect())?)
                }
            };
            by_client.extend(addresses.into_iter().map(|address| (address, Arc::clone(&pool))));
            pools.insert(sockets, pool);
        }
        self.pools = pools;
        self.dns.set_pools(by_client);
        Ok(())
    }

    async fn close(&mut self, id: SocketId) {
        self.ports.remove(id);
        if let Some(listening) = self.listening.remove(&id) {
            listening.task.abort();
            // The port must be free before the agent gets the acknowledgement.
            let _ = listening.task.await;
        }
    }

    /// Returns whether there are neither local containers nor remote backends. None can appear
    /// without an agent.
    fn is_unused(&self) -> bool {
        let is_own = |name: &CStr| name.to_bytes().starts_with(self.devices.as_bytes());
        let is_configured = !self.devices.is_empty();
        // If the interfaces cannot be listed, assume that containers exist.
        let has_containers = || {
            if_nameindex().map_or(true, |all| all.iter().any(|interface| is_own(interface.name())))
        };
        let is_used = self.has_remote_backends || (is_configured && has_containers());
        !is_used
    }

    /// Stops accepting, so that the new process gets all traffic on the shared sockets. DNS queries
    /// already received are handled first, because this process may exit immediately.
    async fn stop_listening(&mut self) {
        self.ports.drain();
        for listening in std::mem::take(&mut self.listening).into_values() {
            if !listening.is_port {
                listening.task.abort();
                let _ = listening.task.await;
            }
        }
    }

    /// Waits until all queries and connections have finished.
    async fn drain(mut self) {
        while !self.dns.is_idle() {
            sleep(POLL_INTERVAL).await;
        }
        // Long-lived connections must not keep the containers' namespaces alive.
        self.pools.clear();
        self.dns.set_pools(PoolsByClient::new());
        while !self.ports.is_idle() {
            sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::proxy::config::encoded;
    use crate::proxy::published_ports::Backends;

    /// Starts a proxy task and returns a control connection to it.
    async fn start() -> (UnixStream, JoinHandle<io::Result<()>>, tempfile::TempDir) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("socket");
        let served = tokio::spawn(serve(UnixListener::bind(&path).unwrap()));
        (UnixStream::connect(path).await.unwrap(), served, dir)
    }

    async fn request(agent: &mut UnixStream, kind: u8, payload: &[u8]) -> Vec<OwnedFd> {
        protocol::send(agent, kind, payload).await.unwrap();
        let mut sockets = Vec::new();
        loop {
            let frame = protocol::receive(agent).await.unwrap();
            match frame.socket {
                Some(socket) => sockets.push(socket),
                None => return sockets,
            }
        }
    }

    async fn listen(agent: &mut UnixStream, socket: &OwnedFd, to: SocketAddr) {
        protocol::send_socket(agent, socket).await.unwrap();
        let backends = Backends { endpoints: vec![to], ..Backends::default() };
        let ports = vec![(id(socket).unwrap(), backends)];
        request(agent, SET_LISTENERS, &encoded(&ListenerUpdate { ports, ..Default::default() }))
            .await;
    }

    #[tokio::test]
    async fn update_leaves_other_ports_alone() {
        let bind = || tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
        let (old, new) = (bind().await.unwrap(), bind().await.unwrap());
        let (mut agent, served, _dir) = start().await;
        let mut open = Vec::new();
        for _ in 0..3 {
            let listener = bind().await.unwrap().into_std().unwrap();
            open.push((id(&listener).unwrap(), listener.local_addr().unwrap()));
            listen(&mut agent, &listener.into(), old.local_addr().unwrap()).await;
        }
        let backends =
            Backends { endpoints: vec![new.local_addr().unwrap()], ..Backends::default() };
        let (closed, ports) = (vec![open[0].0], vec![(open[1].0, backends)]);
        let update = ListenerUpdate { closed, ports, ..Default::default() };
        request(&mut agent, SET_LISTENERS, &encoded(&update)).await;
        assert_eq!(request(&mut agent, HAND_OVER, &[]).await.len(), 2);
        for (address, backend) in [(open[1].1, new), (open[2].1, old)] {
            let _client = TcpStream::connect(address).unwrap();
            timeout(Duration::from_secs(20), backend.accept()).await.unwrap().unwrap();
        }
        served.abort();
    }

    #[tokio::test]
    async fn handover_preserves_open_connections() {
        let endpoint = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let to = endpoint.local_addr().unwrap();
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();
        let (mut agent, served, _dir) = start().await;
        listen(&mut agent, &listener.into(), to).await;
        let connect = || tokio::net::TcpStream::connect(address);
        let mut client = connect().await.unwrap();
        let (mut server, _) = endpoint.accept().await.unwrap();

        let sockets = request(&mut agent, HAND_OVER, &[]).await;
        let (mut next_agent, next, _next_dir) = start().await;
        listen(&mut next_agent, &sockets[0], to).await;
        request(&mut agent, DRAIN, &[]).await;
        let mut second = connect().await.unwrap();
        let (mut second_server, _) = endpoint.accept().await.unwrap();
        for (client, server) in [(&mut client, &mut server), (&mut second, &mut second_server)] {
            client.write_all(b"a").await.unwrap();
            assert_eq!(server.read_u8().await.unwrap(), b'a');
        }
        assert!(!served.is_finished(), "a client connection is still open");
        drop((client, server));
        timeout(Duration::from_secs(20), served)
            .await
            .expect("the old proxy should exit")
            .unwrap()
            .unwrap();
        assert!(!next.is_finished());

        // The socket is closed by the time of the response.
        drop(sockets);
        let none = ListenerUpdate { is_complete: true, ..Default::default() };
        request(&mut next_agent, SET_LISTENERS, &encoded(&none)).await;
        assert!(TcpStream::connect(address).is_err());
        next.abort();
    }
}
