//! Published ports that lead to no service on some node, because somebody else had them there first.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::v1::{
    ListNodesRequest, ListTasksRequest, Node, PortSpec, PublishMode, TakenPort, Task, TaskState,
};

use crate::client::Client;
use crate::ui::output;

/// Says so of the services, where it is so. What can't be asked is left out: the services themselves are up.
pub(crate) async fn tell(client: &mut Client, services: impl Iterator<Item = &str>) {
    let Ok(nodes) = client.control.list_nodes(ListNodesRequest::default()).await else { return };
    let nodes = nodes.into_inner().nodes;
    if nodes.iter().all(|node| of(node).is_empty()) {
        return;
    }
    for service in services {
        let request = ListTasksRequest { service: service.to_owned(), ..Default::default() };
        if let Ok(tasks) = client.control.list_tasks(request).await {
            words(&tasks.into_inner().tasks, &nodes).into_iter().for_each(output::note);
        }
    }
}

fn of(node: &Node) -> &[TakenPort] {
    node.status.as_ref().map_or(&[], |status| &status.taken_ports)
}

/// One line for each port and node.
pub(crate) fn words(tasks: &[Task], nodes: &[Node]) -> Vec<String> {
    let mut published: BTreeMap<&str, Vec<&PortSpec>> = BTreeMap::new();
    for task in tasks.iter().filter(|task| task.desired_state() <= TaskState::Running) {
        let open = task.ports.iter().filter(|port| port.mode() == PublishMode::Ingress);
        published.entry(&task.service_name).or_default().extend(open);
    }
    let mut lines = BTreeSet::new();
    for (service, ports) in published {
        for node in nodes {
            let is_its = |taken: &&TakenPort| {
                ports.iter().any(|port| {
                    (port.published_port, port.protocol) == (taken.port, taken.protocol)
                })
            };
            let name = node.spec.as_ref().map_or("", |spec| &spec.name);
            lines.extend(of(node).iter().filter(is_its).map(|taken| line(service, name, taken)));
        }
    }
    lines.into_iter().collect()
}

/// Whom the port leads to on a node, for which clients, and what helps.
fn line(service: &str, node: &str, taken: &TakenPort) -> String {
    let holder = match taken.holder.as_str() {
        "" => "another program",
        holder => holder,
    };
    let (port, protocol) = (taken.port, taken.protocol());
    let leads = format!("port {port}/{protocol} leads to {holder} and not to {service}");
    match taken.loopback {
        true => format!(
            "for programs on node {node} itself, {leads}; clients from elsewhere find the service"
        ),
        false => format!("on node {node}, {leads}: end that there, or publish another port"),
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{NodeSpec, NodeStatus};

    use super::*;

    #[test]
    fn who_has_a_services_port_is_said_with_the_node() {
        let port = |published_port| PortSpec { published_port, ..PortSpec::default() };
        let mut task = Task { service_name: "web".to_owned(), ..Task::default() };
        task.ports = vec![port(80), port(8080)];
        let taken = |port, holder: &str, loopback| {
            let holder = holder.to_owned();
            TakenPort { port, holder, loopback, ..TakenPort::default() }
        };
        let taken_ports =
            vec![taken(80, "nginx (pid 7)", false), taken(8080, "", true), taken(9, "", false)];
        let node = Node {
            spec: Some(NodeSpec { name: "w1".to_owned(), ..NodeSpec::default() }),
            status: Some(NodeStatus { taken_ports, ..NodeStatus::default() }),
            ..Node::default()
        };
        let said = words(&[task.clone(), task.clone()], &[node.clone(), Node::default()]);
        assert_eq!(
            said,
            [
                "for programs on node w1 itself, port 8080/tcp leads to another program and not to web; \
                 clients from elsewhere find the service",
                "on node w1, port 80/tcp leads to nginx (pid 7) and not to web: end that there, or publish \
                 another port",
            ]
        );
        task.set_desired_state(TaskState::Shutdown);
        assert!(words(&[task], &[node]).is_empty());
    }
}
