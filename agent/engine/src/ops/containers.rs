//! The container API. Manages standalone containers, and provides inspection and access to task
//! containers.

mod commit;
mod engine_info;
mod exec_instances;
mod execs;
mod files;
mod inspect;
mod logs;
mod networks;
mod port_forward;
mod prune;
mod stats;
mod streams;
mod task_lifecycle;
mod top;
mod wait;

use std::sync::Arc;

use shoal_proto::api::time::std_duration;
use shoal_proto::spec::log::{Retention, no_effect_reason};
use shoal_proto::spec::signal;
use shoal_proto::v1;
use shoal_proto::v1::{ContainerRequest, ContainerResponse, ListContainersResponse};
use tokio_stream::StreamExt;

use super::{OpError, OpStream};
use crate::Caller;
use crate::node::{Node, TaskCommand};
use crate::standalone::{StandaloneContainer, StandaloneContainers, Target, port_warning};

/// Operations on this node's containers.
pub(crate) struct ContainerOps {
    pub(super) standalone: StandaloneContainers,
    execs: execs::Execs,
    exec_instances: exec_instances::ExecInstances,
    /// Serializes the creation of local networks, so that their names and subnets stay unique.
    network_creation: shoal_spawn::sync::Mutex<()>,
}

impl ContainerOps {
    pub(crate) fn new(standalone: StandaloneContainers) -> Self {
        Self {
            standalone,
            execs: execs::Execs::default(),
            exec_instances: Default::default(),
            network_creation: Default::default(),
        }
    }

    fn node(&self) -> &Node {
        self.standalone.node()
    }

    fn target(&self, name: &str) -> Result<Target, OpError> {
        Ok(self.standalone.target(name)?)
    }

    /// Looks up a standalone container. Fails for task containers, which the cluster manages.
    fn find_standalone(&self, name: &str) -> Result<Arc<StandaloneContainer>, OpError> {
        match self.target(name)? {
            Target::Standalone(container) => Ok(container),
            Target::Task(task) => Err(task_lifecycle::managed(&task)),
        }
    }

    /// Persists the container's state durably and returns the response.
    async fn persist_and_reply(
        &self,
        container: &Arc<StandaloneContainer>,
    ) -> Result<ContainerResponse, OpError> {
        let warnings = self.standalone.persist(container).await.into_iter().collect();
        Ok(ContainerResponse { id: container.id.clone(), warnings, unchanged: false })
    }

    /// Checks the symlinks in the container's mount sources and returns the warnings.
    fn check_mounts(&self, container: &StandaloneContainer) -> Result<Vec<String>, OpError> {
        let record = container.record();
        let image = serde_json::from_str(&record.image_config).unwrap_or_default();
        let spec = record.config.unwrap_or_default().spec.unwrap_or_default();
        crate::container::check_symlinks(self.node(), &spec, &image)
            .map_err(|error| OpError::Failed(error.to_string()))
    }

    async fn set_paused(&self, name: &str, paused: bool) -> Result<ContainerResponse, OpError> {
        match self.target(name)? {
            Target::Standalone(container) => {
                self.standalone.pause(&container, paused).await?;
                self.persist_and_reply(&container).await
            }
            Target::Task(task) => {
                task_lifecycle::run(self.node(), &task, TaskCommand::Pause(paused)).await
            }
        }
    }
}

/// Returns a warning for each log option that has no effect.
fn log_warnings(config: &v1::ContainerConfig) -> Vec<String> {
    let Some(log) = config.spec.as_ref().and_then(|spec| spec.log.as_ref()) else {
        return Vec::new();
    };
    let warning = |name: &String| {
        let for_services = Retention::is_option(name).then_some("it applies only to services");
        let reason = no_effect_reason(&log.name, name).or(for_services)?;
        Some(format!("log option {name} has no effect: {reason}"))
    };
    log.options.keys().filter_map(warning).collect()
}

/// Returns a warning for each of the container's limits that this host cannot enforce.
fn limit_warnings(config: &v1::ContainerConfig) -> Vec<String> {
    let needed = config.spec.as_ref().map(v1::ContainerSpec::limit_features).unwrap_or_default();
    let findings = shoal_findings::current().into_iter();
    findings
        .filter(|finding| needed.contains(&finding.feature()))
        .map(|finding| finding.summary())
        .collect()
}

fn with_warnings(mut response: ContainerResponse, warnings: Vec<String>) -> ContainerResponse {
    response.warnings.extend(warnings);
    response
}

fn done(id: &str) -> Result<ContainerResponse, OpError> {
    Ok(ContainerResponse { id: id.to_owned(), ..Default::default() })
}

/// Each method implements the `Containers` RPC of the same name, which documents its behavior.
impl ContainerOps {
    pub(crate) async fn create_container(
        &self,
        request: v1::CreateContainerRequest,
        caller: Caller,
    ) -> Result<v1::CreateContainerResponse, OpError> {
        let has_platform = request.platform.is_some();
        let container = self.standalone.create(request, &caller).await?;

        let image = self.node().images.platform_of(&container.record().image_id);
        let mismatch = image
            .filter(|_| !has_platform)
            .and_then(|image| crate::host::platform_mismatch(&image));
        let mismatch = mismatch.map(|text| format!("{text}; select one with --platform"));

        let config = container.record().config.unwrap_or_default();
        // A refused mount is reported when the container starts.
        let mut warnings = self.check_mounts(&container).unwrap_or_default();
        warnings.extend(port_warning(&config));
        warnings.extend(self.standalone.closed_fixed_ports(&container));
        let mounts = config.spec().mounts.iter();
        warnings.extend(
            mounts.filter_map(|mount| crate::container::docker_data_hint(self.node(), mount)),
        );
        warnings.extend(log_warnings(&config));
        warnings.extend(limit_warnings(&config));
        warnings.extend(self.standalone.lan_port_warning(&container).await);
        warnings.extend(mismatch);
        Ok(v1::CreateContainerResponse { id: container.id.clone(), warnings, name: config.name })
    }

    pub(crate) async fn start_container(
        &self,
        request: ContainerRequest,
    ) -> Result<ContainerResponse, OpError> {
        let container = match self.target(&request.container)? {
            Target::Standalone(container) => container,
            Target::Task(task) => {
                return task_lifecycle::run(self.node(), &task, TaskCommand::Start).await;
            }
        };
        // Ignore a refused mount here. The start fails on it too, and records the error in the
        // container's state.
        let mut warnings = self.check_mounts(&container).unwrap_or_default();
        let unchanged = container.is_up();
        if container.state().status() == v1::ContainerStatus::Paused {
            let message = "cannot start a paused container, try unpause instead";
            return Err(OpError::Conflict(message.to_owned()));
        }

        match self.standalone.start(&container, None).await {
            Ok(_) => {
                warnings.extend(self.standalone.closed_picked_ports(&container));
                let response = self.persist_and_reply(&container).await?;
                Ok(ContainerResponse { unchanged, ..with_warnings(response, warnings) })
            }
            Err(failure) => {
                // Docker clients wait for the removal of a `--rm` container that failed to start.
                if !container.is_up() {
                    self.standalone.auto_remove(&container).await;
                }
                Err(OpError::Failed(failure.message))
            }
        }
    }

    pub(crate) async fn stop_container(
        &self,
        request: v1::StopContainerRequest,
    ) -> Result<ContainerResponse, OpError> {
        let grace = request.grace.as_ref().map(std_duration);
        let signal = parse_signal(&request.signal)?;
        match self.target(&request.container)? {
            Target::Standalone(container) => {
                let unchanged = !container.may_run();
                if unchanged {
                    task_lifecycle::reject_hidden(self.node(), &request.container)?;
                }
                self.standalone.stop(&container, grace, signal).await?;
                Ok(ContainerResponse { unchanged, ..self.persist_and_reply(&container).await? })
            }
            Target::Task(task) => {
                task_lifecycle::run(self.node(), &task, TaskCommand::Stop((signal, grace))).await
            }
        }
    }

    pub(crate) async fn restart_container(
        &self,
        request: v1::StopContainerRequest,
    ) -> Result<ContainerResponse, OpError> {
        let grace = request.grace.as_ref().map(std_duration);
        let signal = parse_signal(&request.signal)?;
        match self.target(&request.container)? {
            Target::Standalone(container) => {
                let warnings = self.check_mounts(&container)?;
                match self.standalone.restart(&container, grace, signal).await {
                    Ok(_) => Ok(with_warnings(self.persist_and_reply(&container).await?, warnings)),
                    Err(failure) => Err(OpError::Failed(failure.message)),
                }
            }
            Target::Task(task) => {
                task_lifecycle::run(self.node(), &task, TaskCommand::Restart((signal, grace))).await
            }
        }
    }

    pub(crate) async fn kill_container(
        &self,
        request: v1::KillContainerRequest,
    ) -> Result<ContainerResponse, OpError> {
        let number = parse_signal(&request.signal)?.unwrap_or(nix::sys::signal::SIGKILL as i32);
        let target = self.target(&request.container)?;
        let is_for_exec_process = request.exec > 0;
        if is_for_exec_process {
            match self.standalone.find_debug_container(target.id(), request.exec) {
                Some(container) => self.standalone.kill(&container, number).await?,
                None => self.execs.signal(target.id(), request.exec, number)?,
            }
            return done(target.id());
        }

        match &target {
            Target::Standalone(container) => {
                self.standalone.kill(container, number).await?;
                self.persist_and_reply(container).await
            }
            Target::Task(task) => {
                task_lifecycle::run(self.node(), task, TaskCommand::Kill(number)).await
            }
        }
    }

    pub(crate) async fn pause_container(
        &self,
        request: ContainerRequest,
    ) -> Result<ContainerResponse, OpError> {
        self.set_paused(&request.container, true).await
    }

    pub(crate) async fn unpause_container(
        &self,
        request: ContainerRequest,
    ) -> Result<ContainerResponse, OpError> {
        self.set_paused(&request.container, false).await
    }

    pub(crate) async fn rename_container(
        &self,
        request: v1::RenameContainerRequest,
    ) -> Result<ContainerResponse, OpError> {
        let container = match self.target(&request.container)? {
            Target::Standalone(container) => container,
            Target::Task(task) => {
                return Err(task_lifecycle::refuse_recreation(self.node(), &task).await);
            }
        };
        self.standalone.rename(&container, &request.name).await?;
        self.persist_and_reply(&container).await
    }

    pub(crate) async fn remove_container(
        &self,
        request: v1::RemoveContainerRequest,
    ) -> Result<ContainerResponse, OpError> {
        let container = match self.target(&request.container)? {
            Target::Standalone(container) => container,
            Target::Task(task) if request.force => {
                return Err(task_lifecycle::refuse_recreation(self.node(), &task).await);
            }
            Target::Task(task) => return Err(task_lifecycle::managed(&task)),
        };
        self.standalone.remove(&container, request.force, request.volumes).await?;
        self.persist_and_reply(&container).await
    }

    pub(crate) async fn update_container(
        &self,
        request: v1::UpdateContainerRequest,
    ) -> Result<ContainerResponse, OpError> {
        let container = self.find_standalone(&request.container)?;
        self.standalone.update(&container, request).await?;
        let warnings = limit_warnings(&container.record().config.unwrap_or_default());
        Ok(with_warnings(self.persist_and_reply(&container).await?, warnings))
    }

    pub(crate) async fn connect_network(
        &self,
        request: v1::ConnectNetworkRequest,
    ) -> Result<ContainerResponse, OpError> {
        let container = self.find_standalone(&request.container)?;
        self.standalone.connect(&container, request.network.unwrap_or_default()).await?;
        self.persist_and_reply(&container).await
    }

    pub(crate) async fn disconnect_network(
        &self,
        request: v1::DisconnectNetworkRequest,
    ) -> Result<ContainerResponse, OpError> {
        let container = self.find_standalone(&request.container)?;
        self.standalone.disconnect(&container, &request.network).await?;
        self.persist_and_reply(&container).await
    }

    pub(crate) async fn list_containers(
        &self,
        request: v1::ListContainersRequest,
        caller: Caller,
    ) -> Result<ListContainersResponse, OpError> {
        let mut containers = inspect::list(&self.standalone, request.all);
        inspect::add_task_images(self.node(), &mut containers).await;
        inspect::replace_stale_image_names(self.node(), &mut containers);
        if request.sizes {
            for container in &mut containers {
                inspect::add_size(self.node(), container, &caller).await;
            }
        }
        Ok(ListContainersResponse { containers, ..Default::default() })
    }

    pub(crate) async fn inspect_container(
        &self,
        request: v1::InspectContainerRequest,
        caller: Caller,
    ) -> Result<v1::InspectContainerResponse, OpError> {
        let mut found = match self.target(&request.container)? {
            Target::Standalone(container) => {
                inspect::inspect_standalone(&self.standalone, &container)
            }
            Target::Task(task) => inspect::inspect_task(self.node(), &task).await,
        };
        inspect::add_compose_names(&self.standalone, found.summary.as_mut_slice());
        let etc_dir = self.node().etc_dir(&found.summary().id);
        if etc_dir.exists() {
            found.etc_dir = etc_dir.display().to_string();
        }
        found.exec_ids = self.exec_instances.unfinished(&found.summary().id);
        if let Some(summary) = found.summary.as_mut().filter(|_| request.sizes) {
            inspect::add_size(self.node(), summary, &caller).await;
        }
        Ok(found)
    }

    pub(crate) async fn container_logs(
        &self,
        request: v1::ContainerLogsRequest,
    ) -> Result<OpStream<v1::LogEntry>, OpError> {
        let target = self.target(&request.container)?;
        logs::stream(&self.standalone, target, request).await
    }

    pub(crate) async fn attach_container(
        &self,
        request: OpStream<v1::AttachRequest>,
    ) -> Result<OpStream<v1::AttachResponse>, OpError> {
        streams::attach(self, request).await
    }

    pub(crate) async fn resize_container(
        &self,
        request: v1::ResizeContainerRequest,
    ) -> Result<v1::ResizeContainerResponse, OpError> {
        let target = self.target(&request.container)?;
        let with_input = false;
        let (_reader, mut writer) = self.node().runtime.attach(target.id(), with_input).await?;
        let size = request.size.unwrap_or_default();
        let resize = streams::size(size);
        writer.send(&resize).await.map_err(|_| OpError::NotRunning)?;
        self.standalone.emit_target_event(
            &target,
            "resize",
            &[("height", size.rows.to_string()), ("width", size.columns.to_string())],
        );
        Ok(v1::ResizeContainerResponse {})
    }

    pub(crate) async fn exec_container(
        &self,
        request: OpStream<v1::ExecStreamRequest>,
        caller: Caller,
    ) -> Result<OpStream<v1::AttachResponse>, OpError> {
        streams::exec(self, request, &caller).await
    }

    pub(crate) async fn run_container(
        &self,
        request: OpStream<v1::RunContainerRequest>,
        caller: Caller,
    ) -> Result<OpStream<v1::AttachResponse>, OpError> {
        streams::run(self, request, &caller).await
    }

    pub(crate) async fn top_container(
        &self,
        request: ContainerRequest,
    ) -> Result<v1::TopContainerResponse, OpError> {
        let target = self.target(&request.container)?;
        let runtime = self.node().runtime.clone();
        let id = target.id().to_owned();
        // Listing many processes can block.
        let list = move || top::processes(&runtime.processes(&id));
        let processes = shoal_spawn::blocking(list).await?;
        if processes.is_empty() {
            return Err(OpError::NotRunning);
        }
        self.standalone.emit_target_event(&target, "top", &[]);
        Ok(v1::TopContainerResponse { processes })
    }

    pub(crate) fn container_stats(
        &self,
        request: v1::ContainerStatsRequest,
    ) -> Result<OpStream<v1::ContainerStatsResponse>, OpError> {
        stats::stream(self, request)
    }

    pub(crate) async fn get_container_counters(
        &self,
        request: v1::GetContainerCountersRequest,
    ) -> Result<v1::GetContainerCountersResponse, OpError> {
        let node = self.node().clone();
        let target = self.target(&request.container)?;
        Ok(shoal_spawn::blocking(move || stats::counters(&node, &target)).await?)
    }

    pub(crate) fn watch_node(
        &self,
        request: v1::WatchHistoryRequest,
    ) -> Result<OpStream<v1::HistoryEntry>, OpError> {
        let history = Arc::clone(self.standalone.history());
        Ok(Box::pin(history.watch(request).map(Ok)))
    }

    pub(crate) async fn diff_container(
        &self,
        request: ContainerRequest,
        caller: Caller,
    ) -> Result<v1::DiffContainerResponse, OpError> {
        let target = self.target(&request.container)?;
        let changes = files::diff(self.node(), target.id(), caller).await?;
        Ok(v1::DiffContainerResponse { changes })
    }

    pub(crate) async fn commit_container(
        &self,
        request: v1::CommitContainerRequest,
        caller: Caller,
    ) -> Result<v1::CommitContainerResponse, OpError> {
        let target = self.target(&request.container)?;
        let comment = ("comment", request.comment.clone());
        let reference = ("imageRef", request.reference.clone());

        let id = match &target {
            // Prevent a concurrent start, stop or removal.
            Target::Standalone(container) => {
                let _busy = container.lock_lifecycle().await;
                commit::commit(self.node(), &target, request, &caller).await?
            }
            Target::Task(_) => commit::commit(self.node(), &target, request, &caller).await?,
        };

        self.standalone.emit_target_event(
            &target,
            "commit",
            &[comment, ("imageID", id.clone()), reference],
        );
        Ok(v1::CommitContainerResponse { id })
    }

    pub(crate) async fn export_container(
        &self,
        request: ContainerRequest,
    ) -> Result<OpStream<v1::TarChunk>, OpError> {
        let target = self.target(&request.container)?;
        let archive = files::export(self.node(), &target).await?;
        self.standalone.emit_target_event(&target, "export", &[]);
        Ok(archive)
    }

    pub(crate) async fn copy_from_container(
        &self,
        request: v1::CopyFromContainerRequest,
        caller: Caller,
    ) -> Result<OpStream<v1::CopyFromContainerResponse>, OpError> {
        let target = self.target(&request.container)?;
        let archive = files::copy_from(self.node(), &target, &request, &caller).await?;
        self.standalone.emit_target_event(&target, "archive-path", &[]);
        Ok(archive)
    }

    pub(crate) async fn stat_container_path(
        &self,
        request: v1::StatContainerPathRequest,
    ) -> Result<v1::StatContainerPathResponse, OpError> {
        files::stat(self.node(), &self.target(&request.container)?, request.path).await
    }

    pub(crate) async fn copy_to_container(
        &self,
        request: OpStream<v1::CopyToContainerRequest>,
    ) -> Result<ContainerResponse, OpError> {
        let id = files::copy_to(self, request).await?;
        done(&id)
    }
}

fn parse_signal(text: &str) -> Result<Option<i32>, OpError> {
    if text.is_empty() {
        return Ok(None);
    }
    let number = signal::parse(text);
    number.map(Some).ok_or_else(|| OpError::Invalid(format!("invalid signal {text:?}")))
}

/// Returns whether the container has exited or was never started.
pub(super) fn is_stopped(container: &v1::ContainerSummary) -> bool {
    let status = container.state.as_ref().map(|state| state.status()).unwrap_or_default();
    matches!(status, v1::ContainerStatus::Created | v1::ContainerStatus::Exited)
}
