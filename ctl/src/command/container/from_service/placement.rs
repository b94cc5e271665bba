//! Chooses the node for `ctl run --like`: the local node, or the node with the volumes, bind mounts
//! and co-located containers of the service's first task.

use std::cmp::Reverse;

use shoal_proto::spec::one_off::TargetNode;
use shoal_proto::v1::{
    GetInfoRequest, ListNodesRequest, ListTasksRequest, MountType, Node, NodeState, ServiceSpec,
    Task, TaskSpec, TaskState,
};
use tonic::{Code, Status};

use crate::client::Client;
use crate::command::volume::records;
use crate::ui::output;

/// Chooses the node and redirects `client` to it. Set `prefers_task_node` to choose the first
/// task's node whenever it is ready, and not only if the container needs that node's data.
///
/// # Errors
///
/// Returns an error if the managers are unavailable or cannot reach that node.
pub(super) async fn select(
    client: &mut Client,
    spec: &ServiceSpec,
    prefers_task_node: bool,
) -> anyhow::Result<TargetNode> {
    let task = spec.task();
    let local_id = client.control.get_info(GetInfoRequest {}).await?.into_inner().node_id;
    let nodes = client.list(ListNodesRequest::default()).await?;
    let mut tasks = Vec::new();
    for service in [spec.name.as_str()].into_iter().chain(task.colocated_services()) {
        tasks.push((service.to_owned(), tasks_of(client, service).await?));
    }

    let required_node = if is_node_bound(task) {
        find_required_node(client, spec, &tasks).await?
    } else if prefers_task_node {
        find_required_node(client, spec, &tasks).await?.filter(|id| is_ready(&nodes, id))
    } else {
        None
    };
    let slot = |(service, tasks): &(String, Vec<Task>)| {
        Some((service.clone(), first_task(tasks, required_node.as_deref())?.slot))
    };
    let slots = tasks.iter().filter_map(slot).collect();

    let id = required_node.as_ref().unwrap_or(&local_id);
    let node = nodes.into_iter().find(|node| node.id == *id).unwrap_or_default();
    if *id != local_id {
        let name = node.spec.as_ref().map_or("", |spec| &spec.name);
        output::note(format!(
            "creating the container on node {name}, which has the volumes or containers that \
                 {} uses",
            spec.name
        ));
        *client = client.for_node(id);
    }
    Ok(TargetNode { node, slots })
}

/// Returns the ID of the node that has the service's data, or else of the best eligible node.
async fn find_required_node(
    client: &mut Client,
    spec: &ServiceSpec,
    tasks: &[(String, Vec<Task>)],
) -> anyhow::Result<Option<String>> {
    // Enforce placement constraints: the node receives the service's secrets, and a compromised
    // node can claim to have any volume.
    let constraints = spec.task().placement().constraints.clone();
    let eligible = client.list(ListNodesRequest { constraints, ..Default::default() }).await?;

    // Another node may have a stale or unrelated volume of the same name.
    let current = records::list(client).await?.into_iter().find(|record| {
        let is_first = !record.per_node && record.slot <= 1;
        let is_used = records::services(record).contains(&spec.name);
        is_first && is_used && !record.node_id.is_empty()
    });
    let Some(record) = current else { return Ok(choose_node(spec.task(), tasks, &eligible)) };

    let is_eligible = eligible.iter().any(|node| node.id == record.node_id);
    let data = records::describe(&record);
    anyhow::ensure!(is_eligible, "no eligible node has {data}");
    Ok(Some(record.node_id))
}

/// Lists a service's tasks. Returns an empty list if the service was removed.
async fn tasks_of(client: &mut Client, service: &str) -> Result<Vec<Task>, Status> {
    let request = ListTasksRequest { service: service.to_owned(), ..ListTasksRequest::default() };
    match client.list(request).await {
        Err(status) if status.code() == Code::NotFound => Ok(Vec::new()),
        listed => listed,
    }
}

/// Returns the sources of the task's node-local volumes and bind mounts.
fn local_mount_sources(task: &TaskSpec) -> impl Iterator<Item = &str> {
    let mounts = task.container.iter().flat_map(|container| &container.mounts);
    let local = mounts.filter(|mount| {
        // Host system paths pin no task, but their content still depends on the node.
        let is_host_path = mount.r#type() == MountType::Bind && !mount.shared_storage;
        is_host_path || mount.is_node_local()
    });
    local.map(|mount| mount.source.as_str())
}

fn is_ready(nodes: &[Node], id: &str) -> bool {
    nodes.iter().any(|node| node.id == id && node.status().state() == NodeState::Ready)
}

fn is_node_bound(task: &TaskSpec) -> bool {
    !task.colocated_services().is_empty() || local_mount_sources(task).next().is_some()
}

/// Picks from `nodes` the node of the earliest listed service's first task, or else a node that has
/// a required volume.
fn choose_node(task: &TaskSpec, tasks: &[(String, Vec<Task>)], nodes: &[Node]) -> Option<String> {
    let mut of_tasks =
        tasks.iter().filter_map(|(_, tasks)| Some(&first_task(tasks, None)?.node_id));
    let of_task = of_tasks.find(|id| nodes.iter().any(|node| node.id == **id)).cloned();
    let has_volume = |node: &&Node| {
        let mut volumes = node.description.iter().flat_map(|node| node.volumes.keys());
        volumes.any(|volume| local_mount_sources(task).any(|wanted| wanted == volume))
    };
    of_task.or_else(|| nodes.iter().find(has_volume).map(|node| node.id.clone()))
}

/// Returns the assigned task with the lowest slot, optionally restricted to `node`. Live tasks are
/// preferred, but terminated tasks count because their volumes may remain.
fn first_task<'a>(tasks: &'a [Task], node: Option<&str>) -> Option<&'a Task> {
    let placed = tasks.iter().filter(|task| {
        let is_there = node.map_or(!task.node_id.is_empty(), |node| task.node_id == node);
        is_there && task.desired_state() < TaskState::Remove
    });
    placed.max_by_key(|task| {
        let state = task.status.as_ref().map_or(TaskState::New, |status| status.state());
        let is_live = task.desired_state() <= TaskState::Running && !state.is_terminal();
        (is_live, Reverse(task.slot), task.meta.map_or(0, |meta| meta.created_version))
    })
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{ContainerSpec, Mount, NodeDescription, TaskStatus};

    use super::*;

    fn task(slot: u64, node: &str, state: TaskState) -> Task {
        let status = TaskStatus { state: state.into(), ..TaskStatus::default() };
        Task {
            slot,
            node_id: node.to_owned(),
            status: Some(status),
            desired_state: TaskState::Running.into(),
            ..Task::default()
        }
    }

    fn tasks(service: &str, tasks: &[(u64, &str, TaskState)]) -> (String, Vec<Task>) {
        let tasks = tasks.iter().map(|(slot, node, state)| task(*slot, node, *state));
        (service.to_owned(), tasks.collect())
    }

    #[test]
    fn prefers_first_task_node_then_volume_node() {
        use TaskState::{Complete, Failed, Pending, Running};
        let mount = Mount { source: "data".to_owned(), ..Mount::default() };
        let container = ContainerSpec { mounts: vec![mount], ..ContainerSpec::default() };
        let spec = TaskSpec { container: Some(container), ..TaskSpec::default() };
        assert!(is_node_bound(&spec) && !is_node_bound(&TaskSpec::default()));
        let volumes = [("data".to_owned(), Default::default())].into();
        let description = Some(NodeDescription { volumes, ..NodeDescription::default() });
        let node = |id: &str| Node { id: id.to_owned(), ..Node::default() };
        let nodes = [node("w1"), node("w2"), node("w3"), Node { description, ..node("w9") }];
        let choose = |web: &[(u64, &str, TaskState)], vpn: &[(u64, &str, TaskState)]| {
            choose_node(&spec, &[tasks("web", web), tasks("vpn", vpn)], &nodes).unwrap_or_default()
        };
        let vpn = [(1, "w3", Running)];
        assert_eq!(choose(&[(2, "w2", Running), (1, "w1", Running)], &vpn), "w1");
        assert_eq!(choose(&[(1, "w1", Failed), (1, "", Pending), (2, "w2", Running)], &vpn), "w2");
        assert_eq!(choose(&[(1, "", Pending)], &vpn), "w3");
        assert_eq!(
            choose(&[(1, "w1", Complete)], &vpn),
            "w1",
            "a completed task leaves its volumes on its node"
        );
        assert_eq!(choose(&[], &[]), "w9");
        assert_eq!(choose(&[(1, "w4", Complete)], &[]), "w9", "an ineligible node must be skipped");
    }
}
