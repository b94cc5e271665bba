//! Starts a standalone container: resolves its namespaces, addresses and ports, then runs its
//! command.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use oci_spec::image::ImageConfiguration;
use shoal_image::Snapshot;
use shoal_network::AttachRequest;
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{
    ContainerConfig, ContainerRecord, ContainerRestart, ContainerStatus, Removal,
};
use shoal_runtime::{ConsoleReader, ConsoleWriter, ContainerState, Namespace};
use tracing::Instrument;

use super::exit::{ExitAction, RequestTicket, Run};
use super::network_attachment::Attachment;
use super::{StandaloneContainer, StandaloneContainers, StandaloneError, lock, now, supervisor};
use crate::container::{self, CreateParams, Sandbox, StartError};

/// A start failure with Docker's exit code: 127 if the command was not found, 126 if it is not
/// executable, and 125 otherwise.
#[derive(Debug)]
pub(crate) struct StartFailed {
    pub(crate) code: i32,
    pub(crate) message: String,
}

impl From<StandaloneError> for StartFailed {
    fn from(error: StandaloneError) -> Self {
        Self { code: 125, message: error.to_string() }
    }
}

impl From<String> for StartFailed {
    fn from(message: String) -> Self {
        Self { code: 125, message }
    }
}

impl From<anyhow::Error> for StartFailed {
    fn from(error: anyhow::Error) -> Self {
        error.to_string().into()
    }
}

impl From<StartError> for StartFailed {
    fn from(error: StartError) -> Self {
        match error {
            StartError::Exec { code, message } => Self { code, message },
            StartError::Setup(message) => message.into(),
        }
    }
}

/// Both directions of a container's standard streams.
pub(crate) type Console = (ConsoleReader, ConsoleWriter);

impl StandaloneContainers {
    /// Starts a container. If `attach` is set, attaches before the command runs, with stdin if it
    /// is `true`. Does nothing if the container is already running.
    pub(crate) async fn start(
        &self,
        container: &Arc<StandaloneContainer>,
        attach: Option<bool>,
    ) -> Result<Option<Console>, StartFailed> {
        let request = container.requests.next();
        let _busy = container.busy.lock().await;
        self.start_new(container, request, attach).await
    }

    /// Stops the container if it is running and starts it again.
    pub(crate) async fn restart(
        &self,
        container: &Arc<StandaloneContainer>,
        grace: Option<Duration>,
        signal: Option<i32>,
    ) -> Result<(), StartFailed> {
        let request = container.requests.next();
        let busy = container.busy.lock().await;
        if container.requests.is_cancelled(request) {
            return Err(killed());
        }

        // Record the intent, so that a restarted agent completes the restart.
        self.change(container, |record| {
            record.restarting = true;
            record.stopping = Some(super::stop::pending(grace, signal));
        });
        let was_up = container.is_up();
        self.stop_now(container, grace, signal, ExitAction::Replace).await;
        if was_up {
            self.emit_event(container, "stop", &[]);
        }

        let started = self.start_new(container, request, None).await;
        self.change(container, |record| record.restarting = false);
        drop(busy);

        match started {
            Ok(_) => self.emit_event(container, "restart", &[]),
            // The previous run's supervisor left auto-removal to the new run.
            Err(_) => {
                self.release_kept_ports(container).await;
                self.auto_remove(container).await;
            }
        }
        started.map(drop)
    }

    /// Starts the container and its supervisor. The caller must hold [`StandaloneContainer::busy`].
    async fn start_new(
        &self,
        container: &Arc<StandaloneContainer>,
        request: RequestTicket,
        attach: Option<bool>,
    ) -> Result<Option<Console>, StartFailed> {
        if container.record().removal() != Removal::None {
            return Err("the container is marked for removal".to_owned().into());
        }
        if container.state().status() == ContainerStatus::Paused {
            return Err("the container is paused; unpause it".to_owned().into());
        }
        if container.is_up() {
            return Ok(None);
        }

        // Update atomically, so that a kill either cancels this request or sees the new run.
        let mut was_stopped = None;
        self.change(container, |record| {
            if !container.requests.is_cancelled(request) {
                *lock(&container.run) = Arc::default();
                was_stopped = Some(std::mem::take(&mut record.stopped_by_user));
                record.restarting = true;
                record.stopping = None;
            }
        });
        // It is still `None` if a kill has canceled the request.
        let was_stopped = was_stopped.ok_or_else(killed)?;

        let started = self.start_once(container, attach, None).await;
        if started.is_err() {
            self.change(container, |record| record.stopped_by_user |= was_stopped);
            // The durable record may already say that the container is starting.
            self.persist(container).await;
        }
        let console = started?;

        self.change_state(container, |state| state.restart_count = 0);
        supervisor::spawn(self, container);
        Ok(console)
    }

    /// Makes one start attempt. On failure, releases its resources and records the error. Pass
    /// `run` if the restart policy may retry.
    pub(super) async fn start_once(
        &self,
        container: &Arc<StandaloneContainer>,
        attach: Option<bool>,
        run: Option<&Run>,
    ) -> Result<Option<Console>, StartFailed> {
        let span = container.span();
        let started = self.try_start(container, attach).instrument(span.clone()).await;
        // Report the kill rather than the step that it interrupted.
        let started =
            started.map_err(|failure| if is_killed(container) { killed() } else { failure });

        if let Err(failure) = &started {
            span.in_scope(|| {
                tracing::debug!(exit_code = failure.code, error = failure.message, "failed")
            });
            self.release(container).await;
            self.change_with_state(container, |record| {
                let mut state = record.state.clone().unwrap_or_default();
                state.pid = 0;
                state.exit_code = failure.code;
                state.error.clone_from(&failure.message);
                state.finished_at = now();
                let will_restart =
                    run.is_some_and(|run| supervisor::should_restart(record, &state, run));
                let status = if will_restart {
                    ContainerStatus::Restarting
                } else if state.started_at.is_some() {
                    ContainerStatus::Exited
                } else {
                    ContainerStatus::Created
                };
                state.set_status(status);
                record.state = Some(state);
                record.restarting = false;
            });
            self.release_kept_ports(container).await;
        }
        started
    }

    /// Sets up and starts the container. After a failure, the caller releases its resources.
    async fn try_start(
        &self,
        container: &Arc<StandaloneContainer>,
        attach: Option<bool>,
    ) -> Result<Option<Console>, StartFailed> {
        tracing::debug!("starting");
        let node = self.node();
        let record = container.record();
        let config = record.config();
        let image: ImageConfiguration = serde_json::from_str(&record.image_config)
            .map_err(|error| format!("invalid image configuration for the container: {error}"))?;

        // Clean up after a run that a crash interrupted.
        let is_first_attempt = container.is_new.swap(false, Ordering::Relaxed);
        if !is_first_attempt {
            self.release(container).await;
        }

        self.wait_for_mounts(container, config).await?;
        let snapshot = self.open_snapshot(&record).await?;
        let attachments = self.resolve_attachments(container).await?;
        self.claim_ports(container).await?;

        let mut spec = config.spec().clone();
        let networks =
            attachments.iter().map(|attachment| (&attachment.network, attachment.address));
        let mut sandbox = Sandbox::new(container::uts_name(&container.id, &spec), networks);
        sandbox.namespaces = self.namespaces(&spec)?;
        sandbox.image_limits.clone_from(&record.image_limits);
        if !record.debug_target.is_empty() {
            sandbox.nested_in = Some(record.debug_target.clone());
            // From another user namespace, the kernel denies access to the target's processes.
            sandbox.namespaces.joins_user = true;
        }
        sandbox.files = self
            .inject_payloads(container, &mut spec, &image, &snapshot, &sandbox.namespaces)
            .await?;

        let params = CreateParams {
            id: &container.id,
            name: &config.name,
            spec: &spec,
            image: &image,
            image_id: &record.image_id,
            labels: &spec.labels,
            sandbox: &sandbox,
            console_size: (config.console_columns, config.console_rows),
        };

        let is_attached = sandbox.namespaces.network == Namespace::Private;
        self.change(container, |record| {
            record.attached = is_attached;
            // From here on, the container may be running before its state says so.
            record.restarting = true;
        });
        let interfaces = match is_attached {
            true => self.prepare_network(container, &attachments).await?,
            false => Vec::new(),
        };

        let attached = self.confirm_start(container, config.auto_remove, attach);
        let started = container::start(node, &params, snapshot, &interfaces, attached).await?;
        container::hook::run(node, &container.id, "post_start", &spec.post_start, None).await?;

        self.change_with_state(container, |record| {
            record.args = started.args;
            begin_run(record, started.pid, SystemTime::now());
        });
        Ok(started.prepared)
    }

    /// Waits for the filesystems of the container's host paths, unless the container is killed.
    async fn wait_for_mounts(
        &self,
        container: &StandaloneContainer,
        config: &ContainerConfig,
    ) -> Result<(), StartFailed> {
        let node = self.node();
        // A container that has run before and has a restart policy waits for a failed mount to be
        // repaired.
        let waits_for_repair = container.state().started_at.is_some()
            && config.restart.is_some_and(|policy| policy.condition() != ContainerRestart::No);
        let run = container.run();
        let report = |path: &str| tracing::info!(path, "waiting for a mount");
        let mounted = container::host_mounts::wait(node, config.spec(), waits_for_repair, report);
        tokio::select! {
            biased;
            mounted = Box::pin(mounted) => mounted?,
            () = run.stop_requested() => return Err(killed()),
        }
        Ok(())
    }

    /// Returns the layers of the container's filesystem.
    async fn open_snapshot(&self, record: &ContainerRecord) -> Result<Snapshot, StartFailed> {
        let snapshot =
            self.node().images.snapshot(&record.id).await.map_err(|error| error.to_string())?;
        let (mut snapshot, _) =
            snapshot.ok_or_else(|| "the container's filesystem no longer exists".to_owned())?;
        tracing::debug!(image.id = record.image_id, "image ready");
        // Unmounting would otherwise sync the host's filesystem for files that are then deleted.
        snapshot.is_volatile = record.config().auto_remove;
        Ok(snapshot)
    }

    /// Applies the container's firewall rules and returns its interfaces. The rules come first, so
    /// that no packet bypasses them.
    async fn prepare_network(
        &self,
        container: &StandaloneContainer,
        attachments: &[Attachment],
    ) -> Result<Vec<AttachRequest>, StartFailed> {
        self.emit_network_events("connect", &container.record(), None);
        match attachments.is_empty() {
            true => self.apply_network().await,
            false => self.require_network().await?,
        }
        self.shared.sync_needed.notify_one();
        Ok(self.interfaces(attachments).await?)
    }

    /// Runs between the creation of the container and the start of its command. Saves the record,
    /// fails if the container has been killed, and attaches the clients.
    async fn confirm_start(
        &self,
        container: &Arc<StandaloneContainer>,
        auto_remove: bool,
        attach: Option<bool>,
    ) -> Result<Option<Console>, StartError> {
        let node = self.node();
        // Ignore errors, so that a container can still start on a full disk to free space.
        self.persist(container).await;
        if is_killed(container) {
            return Err(StartError::Setup(killed().message));
        }
        if auto_remove {
            node.runtime.defer_unmount(&container.id);
        }

        self.attach_pending(container).await?;
        match attach {
            Some(input) => Ok(Some(node.runtime.attach_lossless(&container.id, input).await?)),
            None => Ok(None),
        }
    }

    /// Records a run that a previous agent started but did not record.
    pub(super) async fn recover_run(&self, container: &StandaloneContainer) {
        use ContainerStatus::{Paused, Restarting, Running};
        let record = container.record();
        let state = container.state();
        // `restarting` marks any start in progress, not only a restart.
        if !record.restarting || matches!(state.status(), Running | Paused) {
            return;
        }

        let (pid, started_at) = match container::state(&self.node().runtime, &container.id).await {
            Ok(ContainerState::Running { pid, started_at }) => (pid, started_at),
            // Make sure that this is not the previous run's exit.
            Ok(ContainerState::Exited(exit))
                if state.finished_at != Some(timestamp(exit.finished_at)) =>
            {
                (0, exit.finished_at)
            }
            // The restart policy will start it again.
            _ if state.status() == Restarting => {
                return self.change(container, |record| record.restarting = false);
            }
            // The container was killed while starting, or is to be removed. No start follows, so a
            // removal must not wait for its end.
            _ if record.stopped_by_user || is_to_be_removed(&record) => {
                self.release(container).await;
                return self.change(container, |record| record.restarting = false);
            }
            _ => return,
        };

        self.change_with_state(container, |record| begin_run(record, pid, started_at));
    }

    /// Releases a run's host resources. The writable layer and the log are kept.
    pub(super) async fn release(&self, container: &StandaloneContainer) {
        let node = self.node();
        crate::task::release_run(node, &container.id).await;
        let record = container.record();
        if record.attached || !record.address.is_empty() || !record.ports.is_empty() {
            self.emit_network_events("disconnect", &record, None);
            self.change(container, |record| {
                record.attached = false;
                record.address.clear();
                record.ports.clear();
            });
            self.apply_network().await;
            self.shared.sync_needed.notify_one();
        }
    }
}

/// Returns whether a restarted agent removes the container.
fn is_to_be_removed(record: &ContainerRecord) -> bool {
    super::temporary::is_temporary(record) || record.removal() != Removal::None
}

/// Returns whether a starting container was killed. Only kills bypass the start lock.
fn is_killed(container: &StandaloneContainer) -> bool {
    container.run().exit_action() == ExitAction::Stop
}

fn killed() -> StartFailed {
    "the container was killed meanwhile and remains stopped".to_owned().into()
}

fn begin_run(record: &mut ContainerRecord, pid: u32, started_at: SystemTime) {
    record.restarting = false;
    let state = record.state.get_or_insert_default();
    state.set_status(ContainerStatus::Running);
    state.pid = pid;
    state.exit_code = 0;
    state.oom_killed = false;
    state.oom_kills = None;
    state.error.clear();
    state.started_at = Some(timestamp(started_at));
    state.finished_at = None;
    state.health = 0;
    state.health_output.clear();
}
