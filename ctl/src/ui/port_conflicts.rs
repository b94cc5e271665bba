//! Reports published ports that do not reach their service on a node because they were already in
//! use there.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::v1::{ListNodesRequest, ListTasksRequest, Node, PortConflict, Task, TaskState};

use crate::client::Client;
use crate::ui::output;

/// Prints the port conflicts of `services`. Lookup errors are ignored because the services are
/// running.
pub(crate) async fn report(client: &mut Client, services: impl Iterator<Item = &str>) {
    let request = |name: &str| ListTasksRequest { service: name.to_owned(), ..Default::default() };
    report_tasks(client, services.map(request).collect()).await;
}

/// Like [`report`], for all services of a stack.
pub(crate) async fn report_stack(client: &mut Client, stack: &str) {
    let request = ListTasksRequest { stack: stack.to_owned(), ..Default::default() };
    report_tasks(client, vec![request]).await;
}

async fn report_tasks(client: &mut Client, requests: Vec<ListTasksRequest>) {
    let Ok(nodes) = client.list(ListNodesRequest::default()).await else { return };
    if nodes.iter().all(|node| conflicts_on(node).is_empty()) {
        return;
    }
    for request in requests {
        if let Ok(tasks) = client.list(request).await {
            messages(&tasks, &nodes).into_iter().for_each(output::note);
        }
    }
}

fn conflicts_on(node: &Node) -> &[PortConflict] {
    node.status.as_ref().map_or(&[], |status| &status.port_conflicts)
}

/// Returns one message per conflicting port and node.
pub(crate) fn messages(tasks: &[Task], nodes: &[Node]) -> Vec<String> {
    let live = tasks.iter().filter(|task| task.desired_state() <= TaskState::Running);
    let services: BTreeMap<&str, &Task> = live.map(|task| (&*task.service_name, task)).collect();
    let mut lines = BTreeSet::new();
    for (service, task) in services {
        for node in nodes {
            let name = node.spec.as_ref().map_or("", |spec| &spec.name);
            let own = conflicts_on(node).iter();
            let own = own.filter(|conflict| conflict.affects(&task.service_id, &task.ports));
            lines.extend(own.map(|conflict| conflict.describe(service, name)));
        }
    }
    lines.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{NodeSpec, NodeStatus, PortSpec};

    use super::*;

    #[test]
    fn conflict_names_node_and_process() {
        let port = |published_port| PortSpec { published_port, ..PortSpec::default() };
        let mut task = Task { service_name: "web".to_owned(), ..Task::default() };
        task.ports = vec![port(80), port(8080)];
        let conflict = |port, holder: &str, loopback| {
            let holder = holder.to_owned();
            PortConflict { port, holder, loopback, ..PortConflict::default() }
        };
        let port_conflicts = vec![
            conflict(80, "nginx (pid 7)", false),
            conflict(8080, "", true),
            conflict(9, "", false),
        ];
        let node = Node {
            spec: Some(NodeSpec { name: "w1".to_owned(), ..NodeSpec::default() }),
            status: Some(NodeStatus { port_conflicts, ..NodeStatus::default() }),
            ..Node::default()
        };
        let output = messages(&[task.clone(), task.clone()], &[node.clone(), Node::default()]);
        assert_eq!(
            output,
            [
                "for local clients on node w1, port 8080/tcp is in use by another process and \
                 does not reach web; remote clients are not affected",
                "on node w1, port 80/tcp is in use by nginx (pid 7) and does not reach web; free \
                 the port there, or publish another port",
            ]
        );
        task.set_desired_state(TaskState::Shutdown);
        assert!(messages(&[task], &[node]).is_empty());
    }
}
