//! Derives the services that run `pre_start` hooks (Compose specification, "pre_start").
//!
//! A hook is a one-shot service whose completion its owner waits for. It is therefore authorized,
//! pinned, logged, backed up and cloned like any other service, and runs on nodes of every version.

use crate::v1::service_mode::Mode;
use crate::v1::{
    Affinity, ContainerSpec, GlobalMode, HealthCheck, MountType, NetworkAttachmentSpec, PullPolicy,
    ReplicatedMode, Resources, RestartCondition, RestartPolicy, Semantics, ServiceMode,
    ServiceSpec, TaskSpec, UnhealthyAction,
};

/// The service label that marks a hook. Its value lists the attributes that the hook sets itself,
/// separated by commas, as in `image,per_replica,environment.NAME`.
pub const LABEL: &str = "shoal.pre-start";

/// Returns the name of the hook `number` of the service `owner`. The first hook has the number 1.
#[must_use]
pub fn name(owner: &str, number: usize) -> String {
    format!("{owner}-pre-start-{number}")
}

/// Returns the service whose hook has the [`name`] `hook`, or `None` if that is not such a name.
#[must_use]
pub fn owner_name(hook: &str) -> Option<&str> {
    let (owner, number) = hook.rsplit_once("-pre-start-")?;
    number.parse::<usize>().is_ok().then_some(owner)
}

/// Returns whether `spec` runs a `pre_start` hook.
#[must_use]
pub fn is_hook(spec: &ServiceSpec) -> bool {
    spec.labels.contains_key(LABEL)
}

/// Returns whether `hook` runs one of the hooks of `owner`.
#[must_use]
pub fn is_hook_of(hook: &ServiceSpec, owner: &ServiceSpec) -> bool {
    is_hook(hook)
        && !is_hook(owner)
        && owner.depends_on.iter().any(|dependency| dependency.service == hook.name)
}

/// Returns whether `hook` sets `attribute` instead of inheriting it.
fn sets(hook: &ServiceSpec, attribute: &str) -> bool {
    hook.labels.get(LABEL).is_some_and(|all| all.split(',').any(|own| own == attribute))
}

/// Returns the mode in which `hook` runs once for `owner`, or once for each of its replicas. It does
/// not run for an owner without replicas.
#[must_use]
pub fn mode(hook: &ServiceSpec, owner: &ServiceSpec) -> ServiceMode {
    let is_per_replica = sets(hook, "per_replica");
    let replicas = match owner.mode.as_ref().and_then(|mode| mode.mode.as_ref()) {
        Some(Mode::Global(_) | Mode::GlobalJob(_)) if is_per_replica => {
            return ServiceMode { mode: Some(Mode::Global(GlobalMode {})) };
        }
        Some(Mode::Replicated(mode)) => mode.replicas,
        Some(Mode::ReplicatedJob(mode)) => mode.total_completions,
        Some(Mode::Global(_) | Mode::GlobalJob(_)) | None => 1,
    };

    let replicas = if is_per_replica { replicas } else { replicas.min(1) };
    ServiceMode { mode: Some(Mode::Replicated(ReplicatedMode { replicas })) }
}

/// Gives `hook` the settings of `owner`, except for its command, capabilities and read-only root, the
/// attributes that its [`LABEL`] lists, and the settings through which it would take the owner's place
/// or traffic.
pub fn inherit(hook: &mut ServiceSpec, owner: &ServiceSpec) {
    let mut task = TaskSpec {
        container: Some(container(hook, owner.task().container())),
        force_update: hook.task().force_update,
        restart: Some(RestartPolicy {
            condition: RestartCondition::None.into(),
            ..RestartPolicy::default()
        }),
        // The owner's tasks hold their reservations while they wait for the hook.
        reservations: Some(Resources::default()),
        generic_reservations: Vec::new(),
        ..owner.task().clone()
    };
    task.set_semantics(Semantics::Compose);
    task.set_on_unhealthy(UnhealthyAction::Report);

    for attachment in &mut task.networks {
        let network_id = std::mem::take(&mut attachment.network_id);
        *attachment = NetworkAttachmentSpec { network_id, ..NetworkAttachmentSpec::default() };
    }

    // Host paths differ between nodes, so prefer a node of the owner.
    let affinities = &mut task.placement.get_or_insert_default().affinities;
    affinities.retain(|affinity| affinity.service != owner.name);
    affinities.push(Affinity {
        service: owner.name.clone(),
        preferred: true,
        ..Affinity::default()
    });

    if sets(hook, "image") {
        task.image_origin = hook.task().image_origin;
        // The owner's policy may rely on its `build` section.
        if task.pull() == PullPolicy::Never {
            task.set_pull(PullPolicy::Missing);
        }
    } else {
        hook.image_update.clone_from(&owner.image_update);
    }

    hook.mode = Some(mode(hook, owner));
    hook.cloud_metadata = owner.cloud_metadata;
    hook.task = Some(task);
}

fn container(hook: &ServiceSpec, owner: &ContainerSpec) -> ContainerSpec {
    let own = hook.task().container();
    let mut container = ContainerSpec {
        command: Vec::new(),
        set_command: false,
        args: own.args.clone(),
        set_args: own.set_args,
        env: environment(hook, owner),
        labels: own.labels.clone(),
        name: String::new(),
        healthcheck: Some(HealthCheck { test: vec!["NONE".to_owned()], ..HealthCheck::default() }),
        post_start: Vec::new(),
        pre_stop: Vec::new(),
        tty: false,
        open_stdin: false,
        // As in Docker Compose, a hook can do what its owner must not, such as `chown`. These are the
        // defaults of every service, so they need no permission.
        cap_add: Vec::new(),
        cap_drop: Vec::new(),
        read_only: false,
        ..owner.clone()
    };

    if sets(hook, "image") {
        container.image.clone_from(&own.image);
        container.user.clear();
        // Only the owner's image may populate its volumes, which the node does before the hook starts.
        for mount in &mut container.mounts {
            mount.no_copy |= mount.r#type() == MountType::Volume;
        }
    }
    if sets(hook, "user") {
        container.user.clone_from(&own.user);
    }
    if sets(hook, "working_dir") {
        container.working_dir.clone_from(&own.working_dir);
    }
    if sets(hook, "privileged") {
        container.privileged = own.privileged;
    }
    container
}

/// Returns the variables of `owner` that `hook` does not override, followed by those that it sets.
fn environment(hook: &ServiceSpec, owner: &ContainerSpec) -> Vec<String> {
    let is_own = |variable: &&String| sets(hook, &variable_attribute(variable));
    let inherited = owner.env.iter().filter(|variable| !is_own(variable));
    let own = hook.task().container().env.iter().filter(is_own);
    inherited.chain(own).cloned().collect()
}

/// Returns the entry of [`LABEL`] for a variable of the form `NAME=VALUE` or `NAME`.
#[must_use]
pub fn variable_attribute(variable: &str) -> String {
    let name = variable.split_once('=').map_or(variable, |(name, _)| name);
    format!("environment.{name}")
}
