//! Filters, sorts and pages the listings of the control API.

use shoal_core::access::StackScope;
use shoal_core::rules::placement::PlacementRules;
use shoal_core::store::{Object, Service, Store, Task};
use shoal_core::view::{self, RaftGroup, Scope};
use shoal_proto::spec::label::{has_label, matches_labels};
use shoal_proto::v1;
use tonic::Status;

use super::error::not_found;
use super::paging::{Page, sorted};

/// Separates the parts of a sort key. It sorts before every character of a name.
const SEPARATOR: char = '\0';

/// Returns whether an enum filter is empty or contains `value`.
fn allows(filter: &[i32], value: i32) -> bool {
    filter.is_empty() || filter.contains(&value)
}

pub(super) fn nodes(
    store: &Store,
    group: &RaftGroup,
    request: &v1::ListNodesRequest,
) -> Result<v1::ListNodesResponse, Status> {
    let page = Page::parse(request.page_size, &request.page_token)?;
    let rules = PlacementRules::from_constraints(&request.constraints);
    let nodes = store.nodes().filter(|node| {
        node.spec.name.starts_with(&request.name_prefix)
            && matches_labels(&node.spec.labels, &request.labels, &[])
            && allows(&request.states, node.status.state)
            && rules.violation(node).is_none()
    });
    let nodes = sorted(nodes.map(|node| (node.spec.name.clone(), node)));
    let (nodes, next_page_token) = page.fill(nodes, |node| view::node(store, group, node));
    Ok(v1::ListNodesResponse { nodes, next_page_token })
}

pub(super) fn stacks(
    store: &Store,
    visible: StackScope<'_>,
    request: &v1::ListStacksRequest,
) -> Result<v1::ListStacksResponse, Status> {
    let page = Page::parse(request.page_size, &request.page_token)?;
    let stacks = store.stacks().filter(|stack| stack.spec.name.starts_with(&request.name_prefix));
    let stacks = stacks.filter(|stack| visible.has_stack(&stack.spec.name));
    let stacks = sorted(stacks.map(|stack| (stack.spec.name.clone(), stack)));
    let (stacks, next_page_token) = page.fill(stacks, |stack| view::stack_summary(store, stack));
    Ok(v1::ListStacksResponse { stacks, next_page_token })
}

pub(super) fn services(
    store: &Store,
    visible: StackScope<'_>,
    request: &v1::ListServicesRequest,
) -> Result<v1::ListServicesResponse, Status> {
    let page = Page::parse(request.page_size, &request.page_token)?;
    let scope = Scope::parse(store, &request.stack, "", "").map_err(not_found)?;
    let services = store.services().filter(|&service| {
        service.spec.name.starts_with(&request.name_prefix)
            && visible.has_stack_id(service.stack)
            && matches_labels(&service.spec.labels, &request.labels, &[])
            && scope.contains(store, &Object::Service(service.clone()))
    });
    let services = sorted(services.map(|service| (service.spec.name.clone(), service)));
    let (services, next_page_token) =
        page.fill(services, |service| view::service_summary(store, service));
    Ok(v1::ListServicesResponse { services, next_page_token })
}

pub(super) fn networks(
    store: &Store,
    visible: StackScope<'_>,
    request: &v1::ListNetworksRequest,
) -> Result<v1::ListNetworksResponse, Status> {
    let page = Page::parse(request.page_size, &request.page_token)?;
    let networks = store.cluster_networks().filter(|network| {
        network.spec.name.starts_with(&request.name_prefix)
            && visible.has_stack_id(network.stack)
            && matches_labels(&network.spec.labels, &request.labels, &[])
    });
    let networks = sorted(networks.map(|network| (network.spec.name.clone(), network)));
    let (networks, next_page_token) = page.fill(networks, |network| v1::Network::from(&**network));
    Ok(v1::ListNetworksResponse { networks, next_page_token })
}

pub(super) fn volumes(
    store: &Store,
    visible: StackScope<'_>,
    request: &v1::ListClusterVolumesRequest,
) -> Result<v1::ListClusterVolumesResponse, Status> {
    let page = Page::parse(request.page_size, &request.page_token)?;
    let volumes = store.volumes().filter(|volume| volume.name.starts_with(&request.name_prefix));
    let volumes = volumes.filter(|volume| visible.has_volume(volume));
    let volumes = sorted(volumes.map(|volume| {
        let (name, node, id) = (&volume.name, &volume.node_name, volume.id);
        (format!("{name}{SEPARATOR}{node}{SEPARATOR}{id}"), volume)
    }));
    let (volumes, next_page_token) =
        page.fill(volumes, |volume| shoal_core::view::volume(store, volume));
    Ok(v1::ListClusterVolumesResponse { volumes, next_page_token })
}

pub(super) fn tasks(
    store: &Store,
    visible: StackScope<'_>,
    request: &v1::ListTasksRequest,
) -> Result<v1::ListTasksResponse, Status> {
    let page = Page::parse(request.page_size, &request.page_token)?;
    let scope =
        Scope::parse(store, &request.stack, &request.service, &request.node).map_err(not_found)?;

    // A full ID restricts the scan to the task's service.
    let owner =
        request.id_prefix.parse().ok().and_then(|id| store.task(id)).map(|task| task.service);
    // Sort service by service, so that a page does not cost as much as the whole listing.
    let first_service = page.after.split(SEPARATOR).next().unwrap_or_default();
    let services = store.services().filter(|service| {
        service.spec.name.as_str() >= first_service
            && visible.has_stack_id(service.stack)
            && owner.is_none_or(|owner| owner == service.id)
            && service.spec.name.starts_with(&request.name_prefix)
    });
    let services = sorted(services.map(|service| (service.spec.name.clone(), service)));

    let tasks = services.flat_map(|(name, service)| {
        let tasks = store.service_tasks(service.id).filter(|&task| {
            scope.contains(store, &Object::Task(task.clone()))
                && matches_task(request, service, task)
        });
        sorted(tasks.map(|task| {
            // Within a slot, the newest task sorts first.
            let slot = task.slot.0;
            let age = u64::MAX - task.meta.created_version;
            (format!("{name}{SEPARATOR}{slot:016x}{age:016x}{}", task.id), task)
        }))
    });
    let (tasks, next_page_token) =
        page.fill(tasks, |task| view::task(store, task, request.omit_specs));
    Ok(v1::ListTasksResponse { tasks, next_page_token })
}

fn matches_task(request: &v1::ListTasksRequest, service: &Service, task: &Task) -> bool {
    let has = |selector: &String| {
        has_label(&service.spec.labels, selector)
            || task.spec.container.as_ref().is_some_and(|spec| has_label(&spec.labels, selector))
    };
    (request.id_prefix.is_empty() || task.id.to_string().starts_with(&request.id_prefix))
        && allows(&request.states, task.status.state)
        && allows(&request.desired_states, task.desired.into())
        && request.labels.iter().all(has)
}
