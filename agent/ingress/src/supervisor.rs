//! The agent's side: runs the proxy while routes exist, and sends it what has changed.

mod access_log;
mod health_check;
mod listeners;
mod request_log;
mod traffic;

use std::io;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::time::Duration;

use prost::Message;
use shoal_proto::v1::{FailingRoute, TrafficReport, TrafficWatch};
use shoal_spawn::sync::Modify as _;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until, timeout};

use self::listeners::Listeners;
pub use self::request_log::RequestSink;
use crate::config::IngressConfig;
use crate::control::{
    GET_STATS, PROFILE, SET_ACCESS_LOG, SET_HTTP, SET_HTTPS, SET_REQUEST_LOG, UPDATE,
};
use crate::monitor::{self, Targets};
use crate::proxy::{RouteStats, Unhealthy};

/// How long a caller waits for the proxy. A hung proxy is replaced independently.
const ACK_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for the requests in progress once the last route is gone. One of them may have removed it.
/// It is below [`ACK_TIMEOUT`], because the proxy must be gone before its firewall rules.
const STOP_GRACE_PERIOD: Duration = Duration::from_secs(2);
/// Interval at which failures are retried and the size of the access log is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Options for [`Ingress::open`].
pub struct IngressOptions {
    /// Executable of the proxy process.
    pub program: PathBuf,
    /// Private runtime directory. Must not survive a reboot.
    pub run_dir: PathBuf,
    /// Path of the access log.
    pub access_log: PathBuf,
    /// Receives the lines of the services' request logs.
    pub request_log: RequestSink,
    /// Describes the process that listens on a TCP port.
    pub port_owner: fn(u16) -> Option<String>,
    /// Receives the ports on which the ingress listens, whenever they may have changed.
    pub report_ports: Box<dyn Fn(Vec<u16>) + Send + Sync>,
    /// Receives the reason why routes cannot be served, and an empty text once they can.
    pub report: Box<dyn Fn(&str) + Send + Sync>,
}

/// The agent's handle to the proxy, which keeps running when the handle is dropped.
pub struct Ingress {
    commands: mpsc::UnboundedSender<Command>,
    targets: watch::Sender<Targets>,
}

enum Command {
    /// Sets why health checks fail, and returns whether a load balancer sends any.
    SetHealth(Option<Unhealthy>, oneshot::Sender<bool>),
    Apply(Box<IngressConfig>, oneshot::Sender<()>),
    Stats(oneshot::Sender<Vec<RouteStats>>),
    Traffic(TrafficWatch, oneshot::Sender<TrafficReport>),
}

impl Ingress {
    /// Adopts the previous agent's proxy, if any. It is left alone until [`Self::apply`] is called.
    ///
    /// # Errors
    ///
    /// Returns an error if the runtime directory cannot be used.
    pub async fn open(options: IngressOptions) -> io::Result<Self> {
        let (program, dir) = (options.program.clone(), options.run_dir.clone());
        let (process, sockets) =
            shoal_proxy_process::Supervisor::adopt(PROFILE, program, dir).await?;
        let supervisor = Supervisor {
            options,
            process,
            listeners: Listeners::adopt(sockets),
            config: None,
            unhealthy: None,
            sent: SentState::default(),
            error: String::new(),
            next_check: None,
        };
        let (sender, commands) = mpsc::unbounded_channel();
        tokio::spawn(supervisor.run(commands));
        Ok(Self { commands: sender, targets: watch::Sender::default() })
    }

    /// Replaces the whole configuration and waits until the proxy has applied it. Without routes,
    /// the proxy is stopped and its ports are closed.
    pub async fn apply(&self, config: IngressConfig) {
        self.call(|done| Command::Apply(Box::new(config.clone()), done)).await;
        self.targets.modify_if(|targets| targets.update(&config));
    }

    /// Calls `report` whenever the list of routes whose requests fail changes. Never returns.
    pub async fn monitor(&self, report: &(dyn Fn(Vec<FailingRoute>) + Sync)) {
        monitor::run(self.targets.subscribe(), || self.stats(), report).await;
    }

    /// Returns the counters of every route, or none if the proxy does not respond.
    pub async fn stats(&self) -> Vec<RouteStats> {
        self.call(Command::Stats).await.unwrap_or_default()
    }

    async fn call<T>(&self, command: impl FnOnce(oneshot::Sender<T>) -> Command) -> Option<T> {
        let (sender, response) = oneshot::channel();
        self.commands.send(command(sender)).ok()?;
        timeout(ACK_TIMEOUT, response).await.ok()?.ok()
    }
}

struct Supervisor {
    options: IngressOptions,
    process: shoal_proxy_process::Supervisor,
    listeners: Listeners,
    /// The desired configuration, once the managers have sent it.
    config: Option<Box<IngressConfig>>,
    /// Why health checks must fail even though the ports are open.
    unhealthy: Option<Unhealthy>,
    sent: SentState,
    /// The last reported problem, or an empty string.
    error: String,
    next_check: Option<Instant>,
}

/// The state that the current process has received from this agent.
#[derive(Default)]
struct SentState {
    config: Option<IngressConfig>,
    /// The HTTP and HTTPS ports, each `None` if it is not bound. `None` until they have been sent.
    ports: Option<[Option<u16>; 2]>,
    has_access_log: bool,
    has_request_log: bool,
}

impl Supervisor {
    async fn run(mut self, mut commands: mpsc::UnboundedReceiver<Command>) {
        loop {
            tokio::select! {
                command = commands.recv() => match command {
                    None => return,
                    Some(Command::SetHealth(problem, response)) => {
                        let _ = response.send(self.set_health(problem).await);
                    }
                    Some(Command::Apply(config, done)) => {
                        // An equal snapshot is stored too, because the next one shares its entries.
                        if self.config.replace(config) != self.config {
                            self.reconcile().await;
                        }
                        let _ = done.send(());
                    }
                    Some(Command::Stats(response)) => match self.stats().await {
                        Ok(stats) => drop(response.send(stats)),
                        Err(_) => self.restart().await,
                    },
                    Some(Command::Traffic(watch, response)) => match self.traffic(&watch).await {
                        Ok(report) => drop(response.send(report)),
                        Err(_) => self.restart().await,
                    },
                },
                () = self.process.exited() => self.restart().await,
                () = sleep_until(self.next_check.unwrap_or_else(Instant::now)), if self.next_check.is_some() => {
                    self.reconcile().await;
                }
            }
        }
    }

    async fn stats(&mut self) -> io::Result<Vec<RouteStats>> {
        let Some(connection) = self.process.current() else { return Ok(Vec::new()) };
        Ok(serde_json::from_slice(&connection.request(GET_STATS, &[]).await?)?)
    }

    async fn restart(&mut self) {
        tracing::warn!("the ingress proxy has failed; restarting it");
        self.sent = SentState::default();
        self.process.discard().await;
        self.reconcile().await;
    }

    /// Brings the proxy up to date.
    async fn reconcile(&mut self) {
        let Some(config) = self.config.take() else { return };
        let mut errors = Vec::new();
        if !config.has_routes() {
            self.listeners = Listeners::default();
            self.process.stop_all(STOP_GRACE_PERIOD).await;
            self.sent = SentState::default();
        } else if let Err(error) = self.send(&config, &mut errors).await {
            errors.push(format!("cannot start or configure the proxy: {error}"));
            self.sent = SentState::default();
            self.process.discard().await;
        }

        (self.options.report_ports)(self.listeners.ports());
        let needs_check = !errors.is_empty() || config.has_access_log();
        self.next_check = needs_check.then(|| Instant::now() + CHECK_INTERVAL);
        self.config = Some(config);

        let error = errors.join("; ");
        if error != self.error {
            if !error.is_empty() {
                tracing::error!(error, "the HTTP ingress is impaired on this node");
            }
            (self.options.report)(&error);
            self.error = error;
        }
    }

    /// Sends what the process lacks. Problems that leave it usable are added to `errors`.
    async fn send(&mut self, config: &IngressConfig, errors: &mut Vec<String>) -> io::Result<()> {
        let connection = self.process.start()?;
        if config.has_access_log() {
            let path = &self.options.access_log;
            match access_log::reopen(path, self.sent.has_access_log) {
                Ok(None) => {}
                Ok(Some(file)) => {
                    connection.send_socket(file.as_fd()).await?;
                    connection.request(SET_ACCESS_LOG, &[]).await?;
                    self.sent.has_access_log = true;
                }
                Err(error) => errors.push(format!("cannot open {}: {error}", path.display())),
            }
        }

        if !self.sent.has_request_log {
            match request_log::connect(self.options.request_log.clone()) {
                Ok(socket) => {
                    connection.send_socket(socket.as_fd()).await?;
                    connection.request(SET_REQUEST_LOG, &[]).await?;
                    self.sent.has_request_log = true;
                }
                Err(error) => errors.push(format!("cannot receive the request log: {error}")),
            }
        }

        let old = self.sent.config.replace(config.clone());
        if old.as_ref() != Some(config) {
            let update = old.map_or_else(|| config.full_update(), |old| config.update_since(&old));
            let rejected = connection.request(UPDATE, &update.encode_to_vec()).await?;
            if !rejected.is_empty() {
                let error = String::from_utf8_lossy(&rejected);
                tracing::error!(?error, "the ingress proxy rejected a part of its configuration");
            }
        }

        // Listeners come last, so that a new process accepts no request before it has its routes.
        let ports = config.settings.ports();
        errors.extend(self.listeners.bind(ports, self.options.port_owner));
        let bound = ports.map(|port| self.listeners.get(port).map(|_| port));
        if self.sent.ports.replace(bound) != Some(bound) {
            for (frame, port) in [SET_HTTP, SET_HTTPS].into_iter().zip(ports) {
                if let Some(socket) = self.listeners.get(port) {
                    connection.send_socket(socket.as_fd()).await?;
                }
                connection.request(frame, &[]).await?;
            }
            self.send_health().await?;
        }
        self.process.drain_outdated().await;
        Ok(())
    }
}
