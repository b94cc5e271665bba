//! Implements `ctl run --like SERVICE`, which runs a standalone container with a service's
//! settings, for example for migrations or debugging.

mod placement;

use std::collections::BTreeMap;

use shoal_proto::spec::one_off::{ServiceTemplate, task_networks};
use shoal_proto::v1::{
    ContainerConfig, GetServiceRequest, ListNetworksRequest, NetworkSpec, TaskSpec,
};

use super::links_volumes_from::inherit_mounts;
use crate::client::Client;

/// Loads a service's settings. If its volumes or namespaces are on another node, redirects
/// `client` to that node. `overrides` is the configuration from the command line.
///
/// # Errors
///
/// Returns an error if the service does not exist or has invalid template placeholders.
pub(super) async fn load(
    client: &mut Client,
    service: &str,
    overrides: &ContainerConfig,
) -> anyhow::Result<ServiceTemplate> {
    let request = GetServiceRequest { service: service.to_owned() };
    let service = client.control.get_service(request).await?.into_inner().service;
    let service = service.unwrap_or_default();
    let networks = client.list(ListNetworksRequest::default()).await?.into_iter();
    let specs: BTreeMap<String, NetworkSpec> =
        networks.map(|network| (network.id, network.spec.unwrap_or_default())).collect();

    let spec = service.spec();
    let task = spec.task();
    let mode = overrides.spec.as_ref().map_or("", |spec| &spec.network_mode);
    let has_network = !overrides.networks.is_empty() || !mode.is_empty();
    let needs_service_network = !has_network && !all_attachable(task, &specs);
    let target_node = placement::select(client, spec, needs_service_network).await?;

    let mut template = ServiceTemplate::new(&service, &target_node, &specs)?;
    for from in task.volumes_from.iter().filter(|from| target_node.has(&from.service)) {
        let name = target_node.container(&from.service);
        inherit_mounts(&mut client.containers, &mut template.spec, &name, from.read_only).await?;
    }
    Ok(template)
}

/// Returns whether all of the task's networks accept standalone containers.
fn all_attachable(task: &TaskSpec, networks: &BTreeMap<String, NetworkSpec>) -> bool {
    task_networks(task, networks).all(|network| network.attachable)
}
