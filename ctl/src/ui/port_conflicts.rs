//! Reports published ports that do not reach their service on a node because they were already in
//! use there.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::v1::{
    ListNodesRequest, ListTasksRequest, Node, PortConflict, PortSpec, PublishMode, Task, TaskState,
};

use crate::client::Client;
use crate::ui::output;

/// Prints the port conflicts of `services`. Lookup errors are ignored because the services are
/// running.
pub(crate) async fn report(client: &mut Client, services: impl Iterator<Item = &str>) {
    let Ok(nodes) = client.list(ListNodesRequest::default()).await else { return };
    if nodes.iter().all(|node| conflicts_on(node).is_empty()) {
        return;
    }
    for service in services {
        let request = ListTasksRequest { service: service.to_owned(), ..Default::default() };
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
    let mut published: BTreeMap<&str, Vec<&PortSpec>> = BTreeMap::new();
    for task in tasks.iter().filter(|task| task.desired_state() <= TaskState::Running) {
        let open = task.ports.iter().filter(|port| port.mode() == PublishMode::Ingress);
        published.entry(&task.service_name).or_default().extend(open);
    }
    let mut lines = BTreeSet::new();
    for (service, ports) in published {
        for node in nodes {
            let is_published = |conflict: &&PortConflict| {
                ports.iter().any(|port| {
                    port.protocol == conflict.protocol
                        && port.published_ports().contains(&conflict.port)
                })
            };
            let name = node.spec.as_ref().map_or("", |spec| &spec.name);
            lines.extend(
                conflicts_on(node)
                    .iter()
                    .filter(is_published)
                    .map(|conflict| line(service, name, conflict)),
            );
        }
    }
    lines.into_iter().collect()
}

/// Describes what holds a port on a node, which clients are affected, and the remedy.
fn line(service: &str, node: &str, conflict: &PortConflict) -> String {
    let holder = match conflict.holder.as_str() {
        "" => "another process",
        holder => holder,
    };
    let (port, protocol) = (conflict.port, conflict.protocol());
    let summary =
        format!("port {port}/{protocol} is in use by {holder} and does not reach {service}");
    match conflict.loopback {
        true => {
            format!("for local clients on node {node}, {summary}; remote clients are not affected")
        }
        false => format!("on node {node}, {summary}; free the port there, or publish another port"),
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{NodeSpec, NodeStatus};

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
