//! Completes a stack's spec and submits it to the managers.

use std::collections::BTreeMap;

use shoal_compose::Stack;
use shoal_proto::spec::image_name;
use shoal_proto::v1::{
    DeployStackRequest, DeployStackResponse, ListServicesRequest, RegistryAuth, Service,
    ServiceSpec, StackSpec, VolumeReplicas,
};
use shoal_rpc::client::Client;
use tonic::{Code, Status};

use crate::pin_images::{DeployedImage, PinTarget, ResolvePolicy, pin};
use crate::{CredentialLookup, DeployError, Event, EventSink, ProjectSource, project_mounts};

/// Options for [`deploy`].
#[derive(Debug, Clone, Copy)]
pub struct DeployOptions {
    /// When to resolve image tags to digests.
    pub resolve: ResolvePolicy,
    /// Whether to remove all services of the stack that the project does not define.
    pub prune: bool,
    /// Whether to use this host's project paths even if services have written to them elsewhere.
    pub relocate_paths: bool,
    /// The choice for volumes that several replicas write to and for which none has been made.
    pub volume_replicas: VolumeReplicas,
    /// Whether to store the user's registry credentials in the cluster, so that nodes can pull
    /// private images.
    pub send_credentials: bool,
}

/// Distributes mounted project files, pins images and submits the stack. Does not wait for the
/// rollout.
///
/// # Errors Fails if a mounted path cannot be made available, the managers reject the stack, or a
/// call to the agent fails.
pub async fn deploy(
    client: &mut Client,
    source: &impl ProjectSource,
    stack: &mut Stack,
    options: DeployOptions,
    events: EventSink<'_>,
) -> Result<DeployStackResponse, DeployError> {
    let credentials = |image: &str| source.credentials(image);
    let current = current_services(client, &stack.spec.name).await?;
    let notices = project_mounts::resolve(client, source, stack, &current, events).await?;
    pin_images(client, &mut stack.spec, &current, &options, &credentials, events).await;
    let registry_auths = match options.send_credentials {
        true => credentials_by_service(&stack.spec, &credentials, events),
        false => BTreeMap::new(),
    };
    let request = DeployStackRequest {
        spec: Some(stack.spec.clone()),
        prune: options.prune,
        registry_auths,
        relocate_paths: options.relocate_paths,
        volume_replicas: options.volume_replicas.into(),
    };
    let deployed = client.control.deploy_stack(request).await;
    let deployed = deployed.map_err(|status| deploy_error(stack, status))?.into_inner();
    notices.into_iter().for_each(events);
    Ok(deployed)
}

/// Returns the services whose rollout the caller should wait for: all except orphaned, inactive and
/// removed services.
pub fn awaited_services<'a>(
    stack: &'a Stack,
    deployed: &'a DeployStackResponse,
) -> impl Iterator<Item = &'a Service> {
    deployed.services.iter().filter(|service| {
        let name = service.spec.as_ref().map(|spec| &spec.name);
        let is_other =
            |name| deployed.orphaned_services.contains(name) || stack.spec.inactive.contains(name);
        !service.removing && !name.is_some_and(is_other)
    })
}

/// Returns the specs of the stack's deployed services, by full name.
async fn current_services(
    client: &mut Client,
    stack: &str,
) -> Result<BTreeMap<String, ServiceSpec>, Status> {
    let request = ListServicesRequest { stack: stack.to_owned(), ..Default::default() };
    let services = match client.list(request).await {
        // The stack does not exist yet.
        Err(status) if status.code() == Code::NotFound => Vec::new(),
        listed => listed?,
    };
    let specs = services.into_iter().filter_map(|one| one.service?.spec);
    Ok(specs.map(|spec| (spec.name.clone(), spec)).collect())
}

async fn pin_images(
    client: &mut Client,
    stack: &mut StackSpec,
    current: &BTreeMap<String, ServiceSpec>,
    options: &DeployOptions,
    credentials: CredentialLookup<'_>,
    events: EventSink<'_>,
) {
    let image = |name: &str| DeployedImage::of(current.get(name)?);
    let specs = stack.services.iter_mut().filter_map(|service| service.spec.as_mut());
    let pinned = specs.map(|spec| PinTarget { current: image(&spec.name), spec });
    pin(client, pinned.collect(), options.resolve, options.send_credentials, credentials, events)
        .await;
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
    let services = spec.services.iter().filter_map(|service| service.spec.as_ref());
    let lookup = |service: &ServiceSpec| {
        let image = &service.task.as_ref()?.container.as_ref()?.image;
        let entry = by_registry.entry(image_name::split_registry(image).0.to_owned());
        let found = entry.or_insert_with(|| credentials_to_send(image, credentials, events));
        Some((service.name.clone(), found.clone()?))
    };
    services.filter_map(lookup).collect()
}

/// Converts a deploy error, adding its location in the compose file if the manager supplied one.
fn deploy_error(stack: &Stack, status: Status) -> DeployError {
    let location = shoal_proto::StatusExt::field(&status);
    match location.and_then(|location| stack.diagnostic(&location, status.message())) {
        Some(shown) => DeployError::Rejected { shown: Box::new(shown) },
        None => status.into(),
    }
}
