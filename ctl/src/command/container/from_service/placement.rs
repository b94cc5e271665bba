//! Where a container like a service's runs: here, or on the node whose volumes, folders and containers the service's
//! first task has.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use shoal_proto::v1::{
    GetInfoRequest, ListNodesRequest, ListTasksRequest, MountType, Node, ServiceSpec, Task,
    TaskSpec, TaskState,
};
use tonic::{Code, Status};

use crate::client::Client;
use crate::ui::output;

/// The node, and whose place the container takes there.
#[derive(Debug, Default)]
pub(super) struct Home {
    pub(super) node: Node,
    /// Of the first task there, by service.
    slots: BTreeMap<String, u64>,
}

impl Home {
    /// Finds it. What is asked of the client's containers from then on is asked there. `is_inside`: the container shares
    /// the first task's place on networks.
    ///
    /// # Errors
    /// The managers can't be asked, or don't reach that node.
    pub(super) async fn of(
        client: &mut Client,
        spec: &ServiceSpec,
        is_inside: bool,
    ) -> anyhow::Result<Self> {
        let task = spec.task.clone().unwrap_or_default();
        let here = client.control.get_info(GetInfoRequest {}).await?.into_inner().node_id;
        let nodes =
            client.control.list_nodes(ListNodesRequest::default()).await?.into_inner().nodes;
        let mut tasks = Vec::new();
        for service in [spec.name.as_str()].into_iter().chain(task.companions()) {
            tasks.push((service.to_owned(), tasks_of(client, service).await?));
        }
        let home = match is_inside || is_bound(&task) {
            true => {
                // It gets the service's secrets, and a node may say that it has any volume.
                let constraints = task.placement.clone().unwrap_or_default().constraints;
                let fit = client.control.list_nodes(ListNodesRequest { constraints }).await?;
                place(&task, &tasks, &fit.into_inner().nodes)
            }
            false => None,
        };
        let slot = |(service, tasks): &(String, Vec<Task>)| {
            Some((service.clone(), first(tasks, home.as_deref())?.slot))
        };
        let slots = tasks.iter().filter_map(slot).collect();
        let id = home.as_ref().unwrap_or(&here);
        let node = nodes.into_iter().find(|node| node.id == *id).unwrap_or_default();
        if *id != here {
            let name = node.spec.as_ref().map_or("", |spec| &spec.name);
            output::note(format!("made on node {name}, which has what {} needs", spec.name));
            *client = client.at(id).await?;
        }
        Ok(Self { node, slots })
    }

    /// Whether a service has a task there.
    pub(super) fn has(&self, service: &str) -> bool {
        self.slots.contains_key(service)
    }

    /// The slot of a service's first task there.
    pub(super) fn slot(&self, service: &str) -> u64 {
        self.slots.get(service).copied().unwrap_or(1)
    }

    /// What the container of that task is called.
    pub(super) fn container(&self, service: &str) -> String {
        format!("{service}.{}", self.slot(service))
    }
}

/// A service's tasks; none where it has gone.
async fn tasks_of(client: &mut Client, service: &str) -> Result<Vec<Task>, Status> {
    let request = ListTasksRequest { service: service.to_owned(), ..ListTasksRequest::default() };
    match client.control.list_tasks(request).await {
        Ok(found) => Ok(found.into_inner().tasks),
        Err(status) if status.code() == Code::NotFound => Ok(Vec::new()),
        Err(status) => Err(status),
    }
}

/// Mounts whose files only one node has, or has others of.
fn own_files(task: &TaskSpec) -> impl Iterator<Item = &str> {
    let mounts = task.container.iter().flat_map(|container| &container.mounts);
    let own = mounts.filter(|mount| {
        let is_own = matches!(mount.r#type(), MountType::Volume | MountType::Bind);
        is_own && !mount.source.is_empty() && !mount.movable
    });
    own.map(|mount| mount.source.as_str())
}

fn is_bound(task: &TaskSpec) -> bool {
    !task.companions().is_empty() || own_files(task).next().is_some()
}

/// Among `nodes`, that of the first task of the first service that has one; without any, one that has a volume that is wanted.
fn place(task: &TaskSpec, tasks: &[(String, Vec<Task>)], nodes: &[Node]) -> Option<String> {
    let mut of_tasks = tasks.iter().filter_map(|(_, tasks)| Some(&first(tasks, None)?.node_id));
    let of_task = of_tasks.find(|id| nodes.iter().any(|node| node.id == **id)).cloned();
    let has_volume = |node: &&Node| {
        let mut volumes = node.description.iter().flat_map(|node| &node.volumes);
        volumes.any(|volume| own_files(task).any(|wanted| wanted == volume))
    };
    of_task.or_else(|| nodes.iter().find(has_volume).map(|node| node.id.clone()))
}

/// The first of a service's tasks, on that node where one is named. What has ended may have left its volumes, and comes
/// after what has not.
fn first<'a>(tasks: &'a [Task], node: Option<&str>) -> Option<&'a Task> {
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
    fn it_is_where_the_first_task_runs_else_where_its_files_are() {
        use TaskState::{Complete, Failed, Pending, Running};
        let mount = Mount { source: "data".to_owned(), ..Mount::default() };
        let container = ContainerSpec { mounts: vec![mount], ..ContainerSpec::default() };
        let spec = TaskSpec { container: Some(container), ..TaskSpec::default() };
        assert!(is_bound(&spec) && !is_bound(&TaskSpec::default()));
        let volumes = vec!["data".to_owned()];
        let description = Some(NodeDescription { volumes, ..NodeDescription::default() });
        let node = |id: &str| Node { id: id.to_owned(), ..Node::default() };
        let nodes = [node("w1"), node("w2"), node("w3"), Node { description, ..node("w9") }];
        let place = |web: &[(u64, &str, TaskState)], vpn: &[(u64, &str, TaskState)]| {
            place(&spec, &[tasks("web", web), tasks("vpn", vpn)], &nodes).unwrap_or_default()
        };
        let vpn = [(1, "w3", Running)];
        assert_eq!(place(&[(2, "w2", Running), (1, "w1", Running)], &vpn), "w1");
        assert_eq!(place(&[(1, "w1", Failed), (1, "", Pending), (2, "w2", Running)], &vpn), "w2");
        assert_eq!(place(&[(1, "", Pending)], &vpn), "w3");
        assert_eq!(place(&[(1, "w1", Complete)], &vpn), "w1", "it has left its volumes there");
        assert_eq!(place(&[], &[]), "w9");
        assert_eq!(place(&[(1, "w4", Complete)], &[]), "w9", "it may not be there any more");
    }
}
