//! Checks that a task can start before it reports that it is ready, upon which the managers stop the
//! task that it replaces (docs/internals/orchestration.md#preflight).

mod shared;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

use prost::Message as _;
use shoal_image::{Image, Snapshot};
use shoal_proto::TaskId;
use shoal_proto::spec::settings;
use shoal_proto::v1::{
    ContainerSpec, Mount, MountType, RestartCondition, Task, TaskState, VolumeState,
};
use shoal_runtime::Namespaces;
use shoal_runtime::security::capability;
use tracing::Instrument;

use self::shared::SharedTrials;
use super::container::{effective_spec, exec_failure, rejected};
use super::worker::TaskError;
use super::{cleanup, secrets_configs, template};
use crate::container::preflight::{self, Neighbors};
use crate::container::{self, CreateParams, Sandbox, StartError};
use crate::host;
use crate::node::{Node, disk};

/// How long a task with dependencies waits before it gives up on a host path or a volume. The task
/// that provides it may be assigned slightly later.
const PROVIDER_TIMEOUT: Duration = Duration::from_secs(3);
const PROVIDER_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Capabilities with which a dependency can load a module, add a device or change the host's mounts.
const HOST_CAPABILITIES: [&str; 3] = ["SYS_MODULE", "SYS_ADMIN", "MAC_ADMIN"];

static TRIALS: SharedTrials = SharedTrials::new();

/// Fails if the task is certain not to start. A task that takes no other task's place only has its
/// settings validated, because its start finds the same errors at no cost.
pub(super) async fn check(
    node: &Node,
    task: &Task,
    image: &Image,
    desired: TaskState,
) -> Result<(), TaskError> {
    let mut expanded = task.clone();
    template::expand_templates(node, &mut expanded)?;
    let spec = effective_spec(node, task)?;
    settings::check(&spec).map_err(rejected)?;
    // On a full disk, the old task may have to go before anything can be created.
    if !replaces_task(node, task, desired) || lacks_space(node) {
        return Ok(());
    }

    let id = TaskId::from_random(host::random_bits()?).to_string();
    let trial = Trial { node: node.clone(), task: expanded, id, spec, image: image.clone() };
    let key = trial.key();
    // A task of its own cleans up even if the worker is canceled.
    let shared = TRIALS.run(key, Instant::now(), Box::pin(trial.run()));
    match shoal_spawn::task(shared.in_current_span()).await {
        Ok(Err(error)) if !lacks_space(node) => Err(error),
        _ => Ok(()),
    }
}

/// Returns whether an earlier task of the slot may still run. The node knows nothing about a task on
/// another node, except that the managers hold this task back until it has stopped.
fn replaces_task(node: &Node, task: &Task, desired: TaskState) -> bool {
    task.predecessors.iter().any(|older| match node.statuses.status(&older.task_id) {
        // The same spec has already started here.
        Some(status) => !older.same_spec && !status.state().is_terminal(),
        None => desired < TaskState::Running,
    })
}

fn lacks_space(node: &Node) -> bool {
    node.unschedulable_reason.borrow().is_some() || disk::is_exhausted(&node.data_dir)
}

/// The checks of one task, which use a container with the ID `id`.
struct Trial {
    node: Node,
    /// The task, with its templates expanded.
    task: Task,
    id: String,
    spec: ContainerSpec,
    image: Image,
}

impl Trial {
    /// Returns a hash that replicas have in common, unless templates give them different settings.
    fn key(&self) -> u64 {
        let Self { node, task, image, .. } = self;
        let mut hasher = DefaultHasher::new();
        (node.id.to_string(), &task.service_id, task.spec_version).hash(&mut hasher);
        (image.id.to_string(), task.spec().encode_to_vec()).hash(&mut hasher);
        hasher.finish()
    }

    async fn run(self) -> Result<(), TaskError> {
        let Self { node, id, image, .. } = &self;
        let snapshot = node.images.prepare_snapshot(id, image).await.map_err(rejected)?;
        // Unmounting a durable layer would sync the whole filesystem.
        let result = self.check(Snapshot { is_volatile: true, ..snapshot }).await;

        cleanup::release(node, id).await;
        let with_volumes = false;
        cleanup::purge_files(node, id, with_volumes).await;
        result
    }

    async fn check(&self, snapshot: Snapshot) -> Result<(), TaskError> {
        let began = Instant::now();
        let neighbors = loop {
            // The tasks are listed first: whatever one has provided before it ended is then visible.
            let others = self.other_tasks();
            if others.iter().any(|other| self.may_prepare_host(other)) {
                return Ok(());
            }
            match tokio::task::block_in_place(|| self.check_storage(&snapshot, &others)) {
                Err(_) if self.has_dependencies() && began.elapsed() < PROVIDER_TIMEOUT => {}
                checked => break checked?,
            }
            tokio::time::sleep(PROVIDER_POLL_INTERVAL).await;
        };

        let Self { node, image, .. } = self;
        let user = secrets_configs::user(node, &self.spec, &image.config, &snapshot).await;
        let (spec, sandbox) = self.inject_payloads(user)?;
        let params = self.params(&spec, &sandbox);
        preflight::rehearse(node, &params, snapshot, &neighbors).await.map_err(
            |error| match error {
                StartError::Exec { code, message } => exec_failure(image, code, message),
                StartError::Setup(message) => TaskError::Rejected(message),
            },
        )
    }

    fn has_dependencies(&self) -> bool {
        !self.task.dependencies.is_empty()
    }

    fn params<'a>(&'a self, spec: &'a ContainerSpec, sandbox: &'a Sandbox) -> CreateParams<'a> {
        CreateParams {
            id: &self.id,
            name: &self.id,
            spec,
            image: &self.image.config,
            image_id: "",
            labels: &spec.labels,
            sandbox,
            console_size: (0, 0),
        }
    }

    /// Returns the node's other tasks that run or may yet run. A replica that waits with the same spec
    /// can provide nothing that this task needs for its start.
    fn other_tasks(&self) -> Vec<Task> {
        let Self { node, task, .. } = self;
        let may_run_first = |other: &&Task| {
            let state = node.statuses.status(&other.id).unwrap_or_default().state();
            let is_replica =
                other.service_id == task.service_id && other.spec_version == task.spec_version;
            !state.is_terminal() && (!is_replica || state == TaskState::Running)
        };
        let has_host_paths = !self.spec.mounts.is_empty() || !self.spec.devices.is_empty();
        let matters =
            |other: &&Task| has_host_paths || task.dependencies.contains(&other.service_name);

        let assigned = node.statuses.assignments();
        assigned.tasks().filter(matters).filter(may_run_first).cloned().collect()
    }

    /// Returns whether `other` is a dependency that may still change the host in ways that no mount shows.
    fn may_prepare_host(&self, other: &Task) -> bool {
        // A server that already runs is taken to have done so. A one-shot step has not.
        let status = self.node.statuses.status(&other.id).unwrap_or_default();
        let is_one_shot = other.spec().restart.is_some_and(|policy| {
            matches!(policy.condition(), RestartCondition::None | RestartCondition::OnFailure)
        });
        if status.state() == TaskState::Running && !is_one_shot {
            return false;
        }

        let spec = other.spec().container();
        let capabilities = capability::set(&spec.cap_add, &spec.cap_drop).unwrap_or_default();
        let has_access = spec.privileged
            || HOST_CAPABILITIES.iter().any(|name| capability::has(capabilities, name))
            || spec.mounts.iter().any(|mount| self.node.docker_sockets.role(mount).is_some());
        has_access && self.task.dependencies.contains(&other.service_name)
    }

    /// Checks the volumes and host paths. Returns what the `others` may still do to the host's files.
    fn check_storage(&self, snapshot: &Snapshot, others: &[Task]) -> anyhow::Result<Neighbors> {
        let Self { node, spec, .. } = self;
        let mut neighbors = Neighbors::default();
        spec.mounts.iter().for_each(|mount| neighbors.add_own(mount));
        let mut foreign_mounts = Vec::new();
        for other in others.iter().filter(|other| !other.spec().container().mounts.is_empty()) {
            // Monitoring and management tools mount the host's root, and provide nothing.
            let is_related = other.service_id == self.task.service_id
                || self.task.dependencies.contains(&other.service_name);
            let mounts = effective_spec(node, other).unwrap_or_default().mounts.into_iter();
            foreign_mounts.extend(mounts.filter(|mount| is_related || mount.source != "/"));
        }
        foreign_mounts.iter().for_each(|mount| neighbors.add(node, mount));

        let is_named =
            |mount: &&Mount| mount.r#type() == MountType::Volume && !mount.is_anonymous();
        for mount in spec.mounts.iter().filter(is_named) {
            let creates = |other: &Mount| other.source == mount.source && !other.external;
            let may_be_created = mount.external && foreign_mounts.iter().any(creates);
            if !may_be_created && !self.is_unsettled(mount) {
                node.volumes.check_mount(mount)?;
            }
            // A dependency on any node may be the file server.
            if !self.has_dependencies() {
                node.volumes.try_share(mount)?;
            }
        }

        preflight::check_host(node, &self.params(spec, &Sandbox::default()), snapshot, &neighbors)?;
        Ok(neighbors)
    }

    /// Returns whether the start will create, adopt or reset the claimed volume of `mount`.
    fn is_unsettled(&self, mount: &Mount) -> bool {
        let assigned = self.node.statuses.assignments();
        let mut claims = self.task.volume_claims.iter().filter(|claim| claim.name == mount.source);
        claims.any(|claim| {
            let record = assigned.volumes.get(&claim.volume_id);
            record.is_none_or(|record| record.state() != VolumeState::Ready)
        })
    }

    /// Writes the secrets, configs and project files for the rehearsal, whose user is `user`. Returns
    /// its spec and their mounts.
    fn inject_payloads(&self, user: (u32, u32)) -> anyhow::Result<(ContainerSpec, Sandbox)> {
        let Self { node, id, .. } = self;
        let mut spec = self.spec.clone();
        spec.payloads.retain(|used| !preflight::has_unknown_content(used));

        let task = Task { id: id.clone(), ..self.task.clone() };
        // Bind mounts would select other IDs than the rehearsal gets.
        let unmounted = ContainerSpec { mounts: Vec::new(), ..spec.clone() };
        let ids = container::id_mapping(node, id, &unmounted, &Namespaces::default())?;
        let sent = |used: &_| secrets_configs::assigned_payload(node, used);
        let files = secrets_configs::inject(node, &task, &mut spec, user, ids, &sent)?;

        spec.payloads.clone_from(&self.spec.payloads);
        Ok((spec, Sandbox { files, ..Sandbox::default() }))
    }
}
