//! Completes a stack's spec and submits it to the managers.
//!
//! A client may be far from its cluster, so independent calls run concurrently. An unchanged stack
//! takes three round trips: the state, the images and mounts, and the deploy. A deploy changes a
//! volume only in a [`Step`], and runs its steps only after its [`Admission`].

use std::collections::{BTreeMap, BTreeSet};

use shoal_compose::Stack;
use shoal_proto::spec::image_name;
use shoal_proto::v1::{
    DeployStackRequest, DeployStackResponse, GetDeployStateRequest, GetDeployStateResponse,
    GetInfoRequest, GetInfoResponse, PlanStackRequest, RegistryAuth, ServiceSpec, StackPlan,
    StackSource, StackSpec, TaskSpec, VolumeReplicas,
};
use shoal_rpc::client::Client;
use tonic::Status;

use crate::admission::Admission;
use crate::known_notices::KnownNotices;
use crate::pin_images::{ResolvePolicy, pin_stack, pull_private};
use crate::project_mounts::{self, ResolvedMounts, Step, StepContext};
use crate::{CredentialLookup, DeployError, Event, EventSink, Kept, ProjectSource, stored_source};

/// Options for [`deploy`].
#[derive(Debug, Clone)]
pub struct DeployOptions {
    /// Set to create the stack with its ports and routes closed.
    pub cutover: Option<shoal_proto::v1::StackCutover>,
    /// When to resolve image tags to digests.
    pub resolve: ResolvePolicy,
    /// How the leader judges the deploy.
    pub rollout: Option<shoal_proto::v1::RolloutOptions>,
    /// The choice for secrets that were rotated by hand.
    pub secrets: shoal_proto::v1::SecretChoice,
    /// Whether to remove all services of the stack that the project does not define.
    pub prune: bool,
    /// Whether to use this host's project paths even if services have written to them elsewhere.
    pub relocate_paths: bool,
    /// Whether volumes that no longer have `x-shoal-mirror` may lose their mirrors.
    pub remove_mirrors: bool,
    /// Whether the services and containers that a user has stopped stay stopped.
    pub keep_stopped: bool,
    /// The services and configs that stay as they are.
    pub kept: Kept,
    /// Decisions about mounted files, by path relative to the project directory.
    pub files: shoal_proto::v1::FileChoices,
    /// The choice for volumes that several replicas write to and for which none has been made.
    pub volume_replicas: VolumeReplicas,
    /// Whether to store the user's registry credentials in the cluster, so that nodes can pull
    /// private images.
    pub send_credentials: bool,
    /// Whether the project was uploaded, rather than read from its own files.
    pub is_upload: bool,
    /// Whether a plan includes environment values.
    pub reveal: bool,
    /// The revision that the stack must be at, or 0 if the stack must not exist.
    pub expected_revision: Option<u64>,
}

/// The cluster state that a deploy depends on.
#[derive(Debug)]
pub struct DeployState {
    pub(crate) info: GetInfoResponse,
    pub(crate) stack: GetDeployStateResponse,
    /// The stack's current services, by full name.
    pub(crate) services: BTreeMap<String, ServiceSpec>,
}

impl DeployState {
    /// Reads the state for the stack `name`, which need not exist.
    ///
    /// # Errors
    /// Fails if a call to the agent fails.
    pub async fn fetch(mut client: Client, name: String) -> Result<Self, Status> {
        let (info, stack) = tokio::join!(
            client.control.get_info(GetInfoRequest::default()),
            client.stacks.get_deploy_state(GetDeployStateRequest { stack: name }),
        );
        let mut stack = stack?.into_inner();
        let services = stack.services.drain(..).map(|spec| (spec.name.clone(), spec)).collect();
        Ok(Self { info: info?.into_inner(), stack, services })
    }

    /// Returns the number of the stack's latest revision, or 0 if it does not exist.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.stack.revision
    }

    /// Returns the full names of the deployed stack's services.
    pub fn service_names(&self) -> impl Iterator<Item = &str> {
        self.services.keys().map(String::as_str)
    }

    /// Returns the source of the deployed stack, without its files, and the ID of that source.
    #[must_use]
    pub fn source(&self) -> Option<(&StackSource, &str)> {
        Some((self.stack.source.as_ref()?, &self.stack.source_id))
    }
}

/// Distributes mounted project files, pins images and submits the stack. Does not wait for the
/// rollout.
///
/// # Errors
/// Fails if a mounted path cannot be made available, the managers reject the stack, or a call to
/// the agent fails.
pub async fn deploy(
    client: &mut Client,
    source: &impl ProjectSource,
    stack: &mut Stack,
    state: &DeployState,
    options: DeployOptions,
    events: EventSink<'_>,
) -> Result<DeployStackResponse, DeployError> {
    let Prepared { mut request, mounts, private_tasks } =
        prepare(client, source, stack, state, &options, events).await?;
    let stack = &*stack;

    // Put the images and the data in place before any task needs them.
    let spec = request.spec.get_or_insert_default();
    mounts.images.replace_lost(client, source, stack, spec, events).await?;
    pull_private(client, &private_tasks, &|image: &str| source.credentials(image), events).await;
    let steps = mounts.steps(&stack.spec, &state.stack);
    run_steps(client, source, (stack, state), &steps, &mut request, events).await?;

    let deployed = submit(client, stack, state, request).await?;
    report_mounts(mounts.notices, &deployed, events);
    Ok(deployed)
}

/// Runs `steps`, each with a recent admission of `request`, and completes `request` with their results.
async fn run_steps(
    client: &mut Client,
    source: &impl ProjectSource,
    (stack, state): (&Stack, &DeployState),
    steps: &[Step<'_>],
    request: &mut DeployStackRequest,
    events: EventSink<'_>,
) -> Result<(), DeployError> {
    let services = BTreeSet::from_iter(steps.iter().filter_map(|step| step.service(&stack.spec)));
    let mut latest: Option<Admission> = None;
    for step in steps {
        let admission = match latest.filter(|admission| !admission.is_stale()) {
            Some(admission) => admission,
            None => Admission::request(client, state, request, &services)
                .await
                .map_err(|status| deploy_error(stack, status))?,
        };

        let default_node = &state.info.node_id;
        let context = StepContext { source, stack, admission: &admission, default_node, events };
        step.run(client, context, request.spec.get_or_insert_default()).await?;
        latest = Some(admission);
    }
    Ok(())
}

/// Sends the request to the leader, which commits the stack's new revision.
async fn submit(
    client: &mut Client,
    stack: &Stack,
    state: &DeployState,
    request: DeployStackRequest,
) -> Result<DeployStackResponse, DeployError> {
    let response = client.control.deploy_stack(request).await;
    let mut deployed = response.map_err(|status| deploy_error(stack, status))?.into_inner();

    // A request that was repeated after a failover finds its own changes already made.
    let revision = deployed.stack.as_ref().map_or(0, |stack| stack.revision);
    if deployed.previous_revision == 0 && revision > state.stack.revision {
        deployed.previous_revision = revision - 1;
    }
    Ok(deployed)
}

/// Emits the notices about mounts that apply to the deployed stack.
fn report_mounts(notices: Vec<Event>, deployed: &DeployStackResponse, events: EventSink<'_>) {
    // The leader gives a clone other mounts than its files name, and lists them in its notes.
    let spec = deployed.stack.as_ref().and_then(|stack| stack.spec.as_ref());
    let is_clone = spec.is_some_and(|spec| spec.clone_origin.is_some());
    for notice in notices {
        let is_superseded = is_clone && matches!(notice, Event::Mounts { .. });
        if !is_superseded {
            events(notice);
        }
    }
}

/// Reports what [`deploy`] would do, and changes nothing.
///
/// # Errors
/// Fails where the deploy would fail.
pub async fn plan(
    client: &mut Client,
    source: &impl ProjectSource,
    stack: &mut Stack,
    state: &DeployState,
    options: DeployOptions,
    events: EventSink<'_>,
) -> Result<StackPlan, DeployError> {
    let Prepared { request, mounts, .. } =
        prepare(client, source, stack, state, &options, events).await?;
    let request = PlanStackRequest { deploy: Some(request), reveal: options.reveal, preview: None };
    let planned = client.stacks.plan_stack(request).await;
    let planned = planned.map_err(|status| deploy_error(stack, status))?.into_inner();

    let steps = mounts.steps(&stack.spec, &state.stack);
    let steps = project_mounts::describe(&steps, source.load_options(None).working_dir);
    mounts.notices.into_iter().for_each(events);
    Ok(StackPlan { steps, ..planned.plan.unwrap_or_default() })
}

/// Returns the request that [`deploy`] would send. Changes nothing and emits no events.
pub(crate) async fn request(
    client: &Client,
    source: &impl ProjectSource,
    stack: &mut Stack,
    state: &DeployState,
    options: &DeployOptions,
) -> Result<DeployStackRequest, DeployError> {
    Ok(prepare(client, source, stack, state, options, &|_: Event| {}).await?.request)
}

/// A complete request, and the changes to make before it is sent.
struct Prepared {
    request: DeployStackRequest,
    mounts: ResolvedMounts,
    /// Tasks whose images only the user can pull.
    private_tasks: Vec<TaskSpec>,
}

/// Builds the request without changing the cluster.
async fn prepare(
    client: &Client,
    source: &impl ProjectSource,
    stack: &mut Stack,
    state: &DeployState,
    options: &DeployOptions,
    events: EventSink<'_>,
) -> Result<Prepared, DeployError> {
    crate::build::pin_unbuilt(source, stack);
    let keep_deployed = options.resolve == ResolvePolicy::Changed;
    crate::build::stack_builds::pin_stack(client, stack, state, keep_deployed, events).await?;
    let mut stored = stored_source::capture(source, stack);

    // Pin the images while the nodes check the mounts of the current tasks.
    let (private_tasks, changes) = tokio::join!(
        pin_stack(client, source, stack, state, options, events),
        project_mounts::list_changes(client, state, events),
    );

    // Decide how each mounted project path reaches its tasks.
    // Equal boot IDs show that the project is on the agent's host.
    let is_local = !client.is_remote && source.boot_id().as_ref() == Some(&state.info.boot_id);
    let cluster = project_mounts::Cluster::new(state, is_local, options.relocate_paths);
    let mut mounts = project_mounts::resolve(source, stack, &cluster, &changes, &options.files)?;
    let checked = mounts.merges.check(client, &stored.directory, stack, &cluster, &options.files);
    mounts.notices.extend(checked.await?);

    // Complete the copy of the project that the cluster stores with the revision.
    stored.mounts = std::mem::take(&mut mounts.delivered);
    stored.uploaded = options.is_upload;
    stack.mark_omitted_replicas();
    stored_source::mounted::store(source, stack, &mut stored);

    // Report only what is new. The callers do the same for the warnings about the files.
    let mut known = KnownNotices::new(&state.stack);
    known.retain_new(&mut mounts.notices);
    known.new_warnings(&stack.warnings);
    stored.known_notices = known.into_hashes();
    stored.unless_stopped = stored_source::unless_stopped(stack);
    stored.fixed_images = stored_source::fixed_images(stack, state.stack.cluster_protocol);

    let mut request = new_request(source, &stack.spec, stored, state, options, events);
    request.abandoned_paths = std::mem::take(&mut mounts.abandoned);
    crate::request_size::check(&request)?;
    Ok(Prepared { request, mounts, private_tasks })
}

fn new_request(
    source: &impl ProjectSource,
    spec: &StackSpec,
    stored: StackSource,
    state: &DeployState,
    options: &DeployOptions,
    events: EventSink<'_>,
) -> DeployStackRequest {
    let registry_auths = match options.send_credentials {
        true => credentials_by_service(spec, &|image: &str| source.credentials(image), events),
        false => BTreeMap::new(),
    };
    // An image update may commit between reading the state and this request.
    let keep_followed_images = options.resolve != ResolvePolicy::Always
        && state.services.values().any(|service| service.image_update.is_some());

    let mut spec = spec.clone();
    options.kept.apply(&mut spec);

    DeployStackRequest {
        spec: Some(spec),
        cutover: options.cutover.clone(),
        rollout: options.rollout,
        secrets: options.secrets.into(),
        prune: options.prune,
        keep_followed_images,
        registry_auths,
        relocate_paths: options.relocate_paths,
        remove_mirrors: options.remove_mirrors,
        keep_stopped: options.keep_stopped,
        volume_replicas: options.volume_replicas.into(),
        expected_revision: options.expected_revision,
        source: Some(stored),
        git_sync: source.git_sync().map_or(0, |(number, _)| number),
        git_findings: source.git_findings(),
        abandoned_paths: Vec::new(),
        admission_ticket: String::new(),
    }
}

/// Looks up the credentials to store with a service that runs `image`. Emits a warning if there are
/// none.
pub fn credentials_to_send(
    image: &str,
    credentials: CredentialLookup<'_>,
    events: EventSink<'_>,
) -> Option<RegistryAuth> {
    let found = credentials(image);
    if found.is_none() {
        let registry = image_name::split_registry(image).0.to_owned();
        events(Event::MissingCredentials { registry });
    }
    found
}

/// Returns registry credentials by full service name. Looks up each registry only once.
fn credentials_by_service(
    spec: &StackSpec,
    credentials: CredentialLookup<'_>,
    events: EventSink<'_>,
) -> BTreeMap<String, RegistryAuth> {
    let mut by_registry = BTreeMap::new();
    let mut by_service = BTreeMap::new();
    for service in spec.services.iter().filter_map(|service| service.spec.as_ref()) {
        let container = service.task.as_ref().and_then(|task| task.container.as_ref());
        let Some(container) = container else { continue };

        let registry = image_name::split_registry(&container.image).0;
        let found = by_registry
            .entry(registry.to_owned())
            .or_insert_with(|| credentials_to_send(&container.image, credentials, events));
        if let Some(auth) = found {
            by_service.insert(service.name.clone(), auth.clone());
        }
    }
    by_service
}

/// Converts a deploy error, adding its location in the compose file if the manager supplied one.
pub(crate) fn deploy_error(stack: &Stack, status: Status) -> DeployError {
    let location = shoal_proto::StatusExt::field(&status);
    match location.and_then(|location| stack.diagnostic(&location, status.message())) {
        Some(shown) => DeployError::Rejected { shown: Box::new(shown), status: Box::new(status) },
        None => status.into(),
    }
}
