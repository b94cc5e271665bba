//! The proxy process. It keeps serving its last configuration while the agent is stopped.

mod access_log;
mod config;
mod workers;

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener as StdUnixListener;
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use shoal_proto::v1::{ProxyUpdate, TrafficWatch};
use shoal_proxy_process::Confine;
use shoal_proxy_process::protocol::{self, DRAIN, HAND_OVER, OK, SOCKET};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use self::access_log::AccessLog;
use self::config::Config;
use self::workers::{Listener, Workers};
use crate::control::{
    GET_STATS, GET_TRAFFIC, PROFILE, SET_ACCESS_LOG, SET_HEALTH, SET_HTTP, SET_HTTPS,
    SET_REQUEST_LOG, UPDATE,
};
use crate::proxy::{Proxy, Scheme, Unhealthy};

/// How long a process without listeners waits for an agent before it exits.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Limit of the heap and the stacks. Beyond it, the process aborts and the agent restarts it.
/// Clients are evicted at less than half of it, because their share is only estimated.
const MAX_MEMORY_BYTES: u64 = 1 << 30;

/// Runs the proxy and exits if this process was started as the proxy, and returns otherwise. Must
/// be called before `main` starts a thread.
pub fn run_if_proxy(confine: Confine) {
    if PROFILE.is_selected() {
        let max_files = set_resource_limits();
        PROFILE.run_if_selected(confine, |agents| run(agents, max_files?));
    }
}

/// Limits the process's memory, and allows it as many open files as possible. Returns that number.
fn set_resource_limits() -> io::Result<usize> {
    let memory = getrlimit(Resource::Data).maximum.unwrap_or(u64::MAX).min(MAX_MEMORY_BYTES);
    setrlimit(Resource::Data, Rlimit { current: Some(memory), maximum: Some(memory) })?;
    let files = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: files, maximum: files })?;
    Ok(files.and_then(|files| files.try_into().ok()).unwrap_or(usize::MAX))
}

fn run(agents: StdUnixListener, max_files: usize) -> io::Result<()> {
    let server = Server::new(max_files)?;
    workers::runtime()?.block_on(async { server.run(UnixListener::from_std(agents)?).await })
}

struct Server {
    proxy: Proxy,
    config: Config,
    workers: Workers,
    access_log: Arc<AccessLog>,
    /// The task that sends the request logs to the latest agent.
    request_delivery: Option<AbortOnDropHandle<io::Result<()>>>,
    http: Option<Listener>,
    https: Option<Listener>,
}

impl Server {
    fn new(max_files: usize) -> io::Result<Self> {
        let access_log = Arc::new(AccessLog::default());
        let log = Arc::clone(&access_log);
        let proxy = Proxy::new(Box::new(move |line| log.push(line)), max_files)
            .map_err(io::Error::other)?;
        let config = Config::default();
        let workers = Workers::start()?;
        Ok(Self {
            proxy,
            config,
            workers,
            access_log,
            request_delivery: None,
            http: None,
            https: None,
        })
    }

    /// Serves until an agent requests a drain and all clients have disconnected.
    async fn run(mut self, agents: UnixListener) -> io::Result<()> {
        loop {
            match timeout(IDLE_TIMEOUT, agents.accept()).await {
                Ok(Ok((mut agent, _))) => {
                    // A new agent means that the host has not shut down after all.
                    self.proxy.health_check().clear(Unhealthy::ShuttingDown);
                    if self.handle_agent(&mut agent).await.is_ok() {
                        break;
                    }
                    // Without an agent, nothing would notice the end of a partition.
                    self.proxy.health_check().clear(Unhealthy::Partitioned);
                }
                Ok(Err(_)) => sleep(ACCEPT_RETRY_INTERVAL).await,
                Err(_) if self.http.is_none() && self.https.is_none() => return Ok(()),
                Err(_) => {}
            }
        }

        drop(agents);
        for listener in [self.http, self.https].into_iter().flatten() {
            listener.close().await;
        }
        self.proxy.shutdown().await;
        Ok(())
    }

    /// Handles an agent's requests until it requests a drain. Returns an error if the agent
    /// disconnects or sends an invalid frame.
    async fn handle_agent(&mut self, agent: &mut UnixStream) -> io::Result<()> {
        // The descriptor of the last `SOCKET` frame, which a later request uses.
        let mut received = None;
        loop {
            let frame = protocol::receive(agent).await?;
            let mut response = Vec::new();
            match frame.kind {
                SOCKET => {
                    received = frame.socket;
                    continue;
                }
                HAND_OVER => {
                    for listener in self.http.iter().chain(&self.https) {
                        protocol::send_socket(agent, &listener.socket).await?;
                    }
                }
                DRAIN => return protocol::send(agent, OK, &[]).await,
                UPDATE => {
                    response = self.update(ProxyUpdate::decode(&*frame.payload)?).into_bytes()
                }
                SET_HTTP => self.http = self.listen(received.take(), Scheme::Http)?,
                SET_HTTPS => self.https = self.listen(received.take(), Scheme::Https)?,
                SET_ACCESS_LOG => {
                    self.access_log
                        .open(received.take().ok_or(io::ErrorKind::InvalidData)?.into())?;
                }
                SET_REQUEST_LOG => {
                    self.deliver_requests(received.take().ok_or(io::ErrorKind::InvalidData)?)?;
                }
                SET_HEALTH => {
                    self.proxy.health_check().set(serde_json::from_slice(&frame.payload)?);
                    response = serde_json::to_vec(&self.proxy.health_check().is_polled())?;
                }
                GET_STATS => response = serde_json::to_vec(&self.proxy.stats())?,
                GET_TRAFFIC => {
                    let watch = TrafficWatch::decode(&*frame.payload)?;
                    response = self.proxy.traffic(&watch).encode_to_vec();
                }
                _ => return Err(io::ErrorKind::InvalidData.into()),
            }
            protocol::send(agent, OK, &response).await?;
        }
    }

    /// Applies the valid parts of an update, and describes the others.
    fn update(&mut self, update: ProxyUpdate) -> String {
        let changes = self.config.update(update).into_iter();
        let errors = changes.filter_map(|change| self.proxy.apply(change).err());
        errors.map(|error| error.to_string()).collect::<Vec<_>>().join("; ")
    }

    /// Sends the request logs to `socket`, which must not block.
    fn deliver_requests(&mut self, socket: OwnedFd) -> io::Result<()> {
        let agent = UnixStream::from_std(socket.into())?;
        let proxy = self.proxy.clone();
        let delivery = shoal_spawn::task(async move { proxy.request_log().deliver(agent).await });
        // This runtime has one thread, so the previous task is aborted before the new task runs.
        self.request_delivery.replace(AbortOnDropHandle::new(delivery));
        Ok(())
    }

    fn listen(&self, socket: Option<OwnedFd>, scheme: Scheme) -> io::Result<Option<Listener>> {
        socket.map(|socket| self.workers.serve(&self.proxy, socket.into(), scheme)).transpose()
    }
}
