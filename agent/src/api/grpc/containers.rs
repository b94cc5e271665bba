//! The node's containers: single ones, and those of the cluster's tasks as far as looking and
//! reaching into them goes.

mod commit;
mod execs;
mod files;
mod inspect;
mod stats;
mod streams;
mod top;
mod trusted_projects;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::api::time::std_duration;
use shoal_proto::v1;
use shoal_proto::v1::containers_server::Containers;
use shoal_proto::v1::{
    ContainerRequest, ContainerResponse, ListContainersResponse, RestartCondition, Task,
    WaitContainerResponse,
};
use tokio_stream::Stream;
use tonic::{Code, Request, Response, Status, Streaming};

use crate::api::grpc::caller_of;
use crate::engine::container::{UNKNOWN_END, signal};
use crate::engine::node::Node;
use crate::engine::standalone::{Single, SingleError, Singles, Target, port_warning};
use crate::engine::task;

pub(crate) struct ContainersApi {
    singles: Singles,
    execs: execs::Execs,
    commits: commit::Locks,
}

impl From<SingleError> for Status {
    fn from(error: SingleError) -> Self {
        let message = error.to_string();
        match error {
            SingleError::Missing(_) => Self::not_found(message),
            SingleError::Invalid(_) | SingleError::Mode(_) => Self::invalid_argument(message),
            SingleError::Conflict(_) => Self::failed_precondition(message),
            SingleError::Failed(_) => Self::unknown(message),
        }
    }
}

fn runtime_error(error: &shoal_runtime::RuntimeError) -> Status {
    use shoal_runtime::RuntimeError;
    match error {
        RuntimeError::Missing(_) | RuntimeError::Shim { .. } => {
            Status::failed_precondition("the container is not running")
        }
        RuntimeError::Invalid(_) => Status::invalid_argument(error.to_string()),
        _ => Status::unknown(error.to_string()),
    }
}

impl ContainersApi {
    pub(crate) fn new(singles: Singles) -> Self {
        Self { singles, execs: execs::Execs::default(), commits: commit::Locks::default() }
    }

    fn node(&self) -> &Node {
        self.singles.node()
    }

    fn target(&self, name: &str) -> Result<Target, Status> {
        Ok(self.singles.target(name)?)
    }

    /// One that is the node's own to start and stop.
    fn single(&self, name: &str) -> Result<Arc<Single>, Status> {
        match self.target(name)? {
            Target::Single(single) => Ok(single),
            Target::Task(task) => Err(Status::failed_precondition(format!(
                "{0}.{1} is a container of service {0}, which the cluster keeps as its service \
                 wants it; use \"ctl restart {0}.{1}\", \"ctl service scale {0}=N\" or \"ctl service rm {0}\"",
                task.service_name, task.slot
            ))),
        }
    }

    /// The answer to whoever has done something to a container, once a power cut would not undo that.
    async fn changed(&self, single: &Arc<Single>) -> Reply<ContainerResponse> {
        let warnings = self.singles.keep_for_good(single).await.into_iter().collect();
        Ok(Response::new(ContainerResponse { id: single.id.clone(), warnings }))
    }

    /// Ends a task's container; says what comes of it.
    async fn end(
        &self,
        task: &Task,
        how: (Option<i32>, Option<Duration>),
        again: bool,
    ) -> Reply<ContainerResponse> {
        let ended = task::stop_by_hand(self.node(), task, how, again).await;
        ended.map_err(Status::failed_precondition)?;
        let policy = task.spec.as_ref().and_then(|spec| spec.restart).unwrap_or_default();
        let mut warnings = Vec::new();
        if !again && policy.condition() != RestartCondition::None {
            let service = &task.service_name;
            warnings.push(format!(
                "{service}.{} has ended, and its service starts another; \"ctl service scale {service}=0\" \
                 keeps it stopped",
                task.slot
            ));
        }
        Ok(Response::new(ContainerResponse { id: task.id.clone(), warnings }))
    }
}

fn done(id: &str) -> Result<Response<ContainerResponse>, Status> {
    Ok(Response::new(ContainerResponse { id: id.to_owned(), warnings: Vec::new() }))
}

type Reply<T> = Result<Response<T>, Status>;
type Events<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl Containers for ContainersApi {
    async fn create_container(
        &self,
        request: Request<v1::CreateContainerRequest>,
    ) -> Reply<v1::CreateContainerResponse> {
        let caller = caller_of(&request);
        let single = self.singles.create(request.into_inner(), &caller).await?;
        let config = single.record().config.unwrap_or_default();
        Ok(Response::new(v1::CreateContainerResponse {
            id: single.id.clone(),
            warnings: port_warning(&config).into_iter().collect(),
            name: config.name,
        }))
    }

    async fn start_container(
        &self,
        request: Request<ContainerRequest>,
    ) -> Reply<ContainerResponse> {
        let single = self.single(&request.into_inner().container)?;
        match self.singles.start(&single, None).await {
            Ok(_) => self.changed(&single).await,
            Err(failure) => Err(Status::unknown(failure.message)),
        }
    }

    async fn stop_container(
        &self,
        request: Request<v1::StopContainerRequest>,
    ) -> Reply<ContainerResponse> {
        let request = request.into_inner();
        let grace = request.grace.as_ref().map(std_duration);
        let signal = signal_of(&request.signal)?;
        match self.target(&request.container)? {
            Target::Single(single) => {
                self.singles.stop(&single, grace, signal).await?;
                self.changed(&single).await
            }
            Target::Task(task) => self.end(&task, (signal, grace), false).await,
        }
    }

    async fn restart_container(
        &self,
        request: Request<v1::StopContainerRequest>,
    ) -> Reply<ContainerResponse> {
        let request = request.into_inner();
        let grace = request.grace.as_ref().map(std_duration);
        let signal = signal_of(&request.signal)?;
        match self.target(&request.container)? {
            Target::Single(single) => match self.singles.restart(&single, grace, signal).await {
                Ok(_) => self.changed(&single).await,
                Err(failure) => Err(Status::unknown(failure.message)),
            },
            Target::Task(task) => self.end(&task, (signal, grace), true).await,
        }
    }

    async fn kill_container(
        &self,
        request: Request<v1::KillContainerRequest>,
    ) -> Reply<ContainerResponse> {
        let request = request.into_inner();
        let number = signal_of(&request.signal)?.unwrap_or(nix::sys::signal::SIGKILL as i32);
        let target = self.target(&request.container)?;
        match &target {
            _ if request.exec > 0 => self.execs.signal(target.id(), request.exec, number)?,
            Target::Single(single) => {
                self.singles.kill(single, number).await?;
                return self.changed(single).await;
            }
            Target::Task(task) => {
                let killed =
                    crate::engine::container::send_signal(self.node(), &task.id, number).await;
                killed.map_err(|error| runtime_error(&error))?;
            }
        }
        done(target.id())
    }

    async fn pause_container(
        &self,
        request: Request<ContainerRequest>,
    ) -> Reply<ContainerResponse> {
        let single = self.single(&request.into_inner().container)?;
        self.singles.pause(&single, true).await?;
        self.changed(&single).await
    }

    async fn unpause_container(
        &self,
        request: Request<ContainerRequest>,
    ) -> Reply<ContainerResponse> {
        let single = self.single(&request.into_inner().container)?;
        self.singles.pause(&single, false).await?;
        self.changed(&single).await
    }

    async fn rename_container(
        &self,
        request: Request<v1::RenameContainerRequest>,
    ) -> Reply<ContainerResponse> {
        let request = request.into_inner();
        let single = self.single(&request.container)?;
        self.singles.rename(&single, &request.name).await?;
        self.changed(&single).await
    }

    async fn remove_container(
        &self,
        request: Request<v1::RemoveContainerRequest>,
    ) -> Reply<ContainerResponse> {
        let request = request.into_inner();
        let single = self.single(&request.container)?;
        self.singles.remove(&single, request.force, request.volumes).await?;
        self.changed(&single).await
    }

    async fn update_container(
        &self,
        request: Request<v1::UpdateContainerRequest>,
    ) -> Reply<ContainerResponse> {
        let request = request.into_inner();
        let single = self.single(&request.container)?;
        self.singles.update(&single, request).await?;
        self.changed(&single).await
    }

    async fn connect_network(
        &self,
        request: Request<v1::ConnectNetworkRequest>,
    ) -> Reply<ContainerResponse> {
        let request = request.into_inner();
        let single = self.single(&request.container)?;
        self.singles.connect(&single, request.network.unwrap_or_default()).await?;
        self.changed(&single).await
    }

    async fn disconnect_network(
        &self,
        request: Request<v1::DisconnectNetworkRequest>,
    ) -> Reply<ContainerResponse> {
        let request = request.into_inner();
        let single = self.single(&request.container)?;
        self.singles.disconnect(&single, &request.network).await?;
        self.changed(&single).await
    }

    async fn wait_container(
        &self,
        request: Request<v1::WaitContainerRequest>,
    ) -> Reply<WaitContainerResponse> {
        let request = request.into_inner();
        let target = match self.target(&request.container) {
            Err(status) if request.again && status.code() == Code::NotFound => {
                let exit_code = self.singles.exit_code_of_removed(&request.container);
                let answer = exit_code.map(|exit_code| WaitContainerResponse { exit_code });
                return answer.map(Response::new).ok_or(status);
            }
            target => target?,
        };
        let single = match target {
            Target::Single(single) => single,
            Target::Task(task) => {
                let exit = self.node().runtime.wait(&task.id).await;
                let exit = exit.map_err(|error| runtime_error(&error))?;
                let exit_code = exit.map_or(UNKNOWN_END, |exit| exit.code);
                return Ok(Response::new(WaitContainerResponse { exit_code }));
            }
        };
        let before = single.state().finished_at;
        let ended = single.until(|state| {
            // Of this run, though its policy may bring it back: as in Docker.
            let has_ended = state.finished_at.is_some() && state.finished_at != before;
            has_ended || self.singles.is_gone(&single) || !(request.next || single.is_up())
        });
        let exit_code = ended.await.exit_code;
        self.singles.keep_for_good(&single).await;
        Ok(Response::new(WaitContainerResponse { exit_code }))
    }

    async fn list_containers(
        &self,
        request: Request<v1::ListContainersRequest>,
    ) -> Reply<ListContainersResponse> {
        let caller = caller_of(&request);
        let request = request.into_inner();
        let mut containers = inspect::list(&self.singles, request.all);
        inspect::commands(self.node(), &mut containers).await;
        inspect::outdated(self.node(), &mut containers);
        if request.sizes {
            for container in &mut containers {
                inspect::add_size(self.node(), container, &caller).await;
            }
        }
        Ok(Response::new(ListContainersResponse { containers }))
    }

    async fn get_node_network(
        &self,
        request: Request<v1::GetNetworkRequest>,
    ) -> Reply<v1::GetNetworkResponse> {
        let name = request.into_inner().network;
        match inspect::node_network(&self.singles, &name) {
            Some(network) => Ok(Response::new(network)),
            None => Err(Status::not_found(format!("no such network: {name}"))),
        }
    }

    async fn inspect_container(
        &self,
        request: Request<v1::InspectContainerRequest>,
    ) -> Reply<v1::InspectContainerResponse> {
        let caller = caller_of(&request);
        let request = request.into_inner();
        let mut found = match self.target(&request.container)? {
            Target::Single(single) => inspect::inspect_single(&self.singles, &single),
            Target::Task(task) => inspect::inspect_task(self.node(), &task).await,
        };
        if let Some(summary) = found.summary.as_mut().filter(|_| request.sizes) {
            inspect::add_size(self.node(), summary, &caller).await;
        }
        Ok(Response::new(found))
    }

    type ContainerLogsStream = Events<v1::LogEntry>;

    async fn container_logs(
        &self,
        request: Request<v1::ContainerLogsRequest>,
    ) -> Reply<Self::ContainerLogsStream> {
        let request = request.into_inner();
        let target = self.target(&request.container)?;
        streams::logs(&self.singles, target, request).await.map(Response::new)
    }

    type AttachContainerStream = Events<v1::AttachResponse>;

    async fn attach_container(
        &self,
        request: Request<Streaming<v1::AttachRequest>>,
    ) -> Reply<Self::AttachContainerStream> {
        streams::attach(self, request.into_inner()).await.map(Response::new)
    }

    type ExecContainerStream = Events<v1::AttachResponse>;

    async fn exec_container(
        &self,
        request: Request<Streaming<v1::ExecStreamRequest>>,
    ) -> Reply<Self::ExecContainerStream> {
        streams::exec(self, request.into_inner()).await.map(Response::new)
    }

    async fn top_container(
        &self,
        request: Request<ContainerRequest>,
    ) -> Reply<v1::TopContainerResponse> {
        let target = self.target(&request.into_inner().container)?;
        let (runtime, id) = (self.node().runtime.clone(), target.id().to_owned());
        // There may be many.
        let look = move || top::processes(&runtime.processes(&id));
        let processes = tokio::task::spawn_blocking(look).await;
        let processes = processes.map_err(|error| Status::internal(error.to_string()))?;
        if processes.is_empty() {
            return Err(Status::failed_precondition("the container is not running"));
        }
        Ok(Response::new(v1::TopContainerResponse { processes }))
    }

    type ContainerStatsStream = Events<v1::ContainerStatsResponse>;

    async fn container_stats(
        &self,
        request: Request<v1::ContainerStatsRequest>,
    ) -> Reply<Self::ContainerStatsStream> {
        stats::stream(self, request.into_inner()).map(Response::new)
    }

    type WatchNodeStream = Events<v1::HistoryEntry>;

    async fn watch_node(
        &self,
        request: Request<v1::WatchHistoryRequest>,
    ) -> Reply<Self::WatchNodeStream> {
        let history = Arc::clone(self.singles.history());
        Ok(Response::new(history.watch(request.into_inner())))
    }

    async fn diff_container(
        &self,
        request: Request<ContainerRequest>,
    ) -> Reply<v1::DiffContainerResponse> {
        let target = self.target(&request.get_ref().container)?;
        let changes = files::diff(self.node(), target.id(), caller_of(&request)).await?;
        Ok(Response::new(v1::DiffContainerResponse { changes }))
    }

    async fn commit_container(
        &self,
        request: Request<v1::CommitContainerRequest>,
    ) -> Reply<v1::CommitContainerResponse> {
        let caller = caller_of(&request);
        let request = request.into_inner();
        let target = self.target(&request.container)?;
        let id = match &target {
            // Neither started, stopped nor removed meanwhile.
            Target::Single(single) => {
                let _busy = single.between_starts().await;
                commit::commit(self.node(), &target, request, &caller).await?
            }
            Target::Task(task) => {
                let _alone = self.commits.of(&task.id).lock_owned().await;
                commit::commit(self.node(), &target, request, &caller).await?
            }
        };
        Ok(Response::new(v1::CommitContainerResponse { id }))
    }

    type ExportContainerStream = Events<v1::TarChunk>;

    async fn export_container(
        &self,
        request: Request<ContainerRequest>,
    ) -> Reply<Self::ExportContainerStream> {
        let target = self.target(&request.into_inner().container)?;
        files::export(self.node(), &target).await.map(Response::new)
    }

    type CopyFromContainerStream = Events<v1::CopyFromContainerResponse>;

    async fn copy_from_container(
        &self,
        request: Request<v1::CopyFromContainerRequest>,
    ) -> Reply<Self::CopyFromContainerStream> {
        let (caller, request) = (caller_of(&request), request.into_inner());
        let target = self.target(&request.container)?;
        files::copy_from(self.node(), &target, &request, &caller).await.map(Response::new)
    }

    async fn trust_projects(
        &self,
        request: Request<v1::TrustProjectsRequest>,
    ) -> Reply<v1::TrustProjectsResponse> {
        let singles = self.singles.clone();
        let trust = move || trusted_projects::trust(singles.node(), request.into_inner());
        let done = tokio::task::spawn_blocking(trust).await;
        done.map_err(|error| Status::internal(error.to_string()))??;
        Ok(Response::new(v1::TrustProjectsResponse {}))
    }

    async fn copy_to_container(
        &self,
        request: Request<Streaming<v1::CopyToContainerRequest>>,
    ) -> Reply<ContainerResponse> {
        let id = files::copy_to(self, request.into_inner()).await?;
        done(&id)
    }
}

fn signal_of(text: &str) -> Result<Option<i32>, Status> {
    if text.is_empty() {
        return Ok(None);
    }
    let number = signal::parse(text);
    number.map(Some).ok_or_else(|| Status::invalid_argument(format!("{text:?} is no signal")))
}
