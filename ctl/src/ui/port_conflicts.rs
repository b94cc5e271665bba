//! Reports published ports that do not reach their service on a node because they were already in
//! use there, or because the host's firewall blocks them.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::net::port::format_range;
use shoal_proto::v1::{
    Finding, ListNodesRequest, ListTasksRequest, Node, PortConflict, PortSpec, Task, TaskState,
};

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
    if nodes.iter().all(|node| conflicts_on(node).is_empty() && blocks_on(node).next().is_none()) {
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

/// Returns the findings about ports that a firewall on the node blocks.
fn blocks_on(node: &Node) -> impl Iterator<Item = &Finding> {
    let findings = node.status.iter().flat_map(|status| status.findings());
    findings.filter(|finding| !finding.blocked_ports.is_empty())
}

/// Returns one message per firewall finding about the ports of `tasks`, for all nodes that have it.
fn firewall_messages(tasks: &[&Task], nodes: &[Node]) -> Vec<String> {
    let label =
        |port: &PortSpec| format!("{}/{}", format_range(port.published_ports()), port.protocol());
    let ports = tasks.iter().flat_map(|task| {
        let on_host = task.status.iter().flat_map(|status| status.host_ports(&task.ports));
        task.ports.iter().chain(on_host)
    });
    let ports: BTreeSet<String> = ports.map(label).collect();

    let mut nodes_by_text: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for node in nodes {
        for finding in blocks_on(node) {
            if finding.blocked_ports.iter().any(|port| ports.contains(port)) {
                nodes_by_text.entry(finding.summary()).or_default().push(&node.spec().name);
            }
        }
    }

    let message = |(text, mut names): (String, Vec<&str>)| {
        names.sort_unstable();
        let noun = if names.len() == 1 { "node" } else { "nodes" };
        format!("on {noun} {}, {text}", names.join(", "))
    };
    nodes_by_text.into_iter().map(message).collect()
}

/// Returns one message per conflicting port and node, and one per blocked port.
pub(crate) fn messages(tasks: &[Task], nodes: &[Node]) -> Vec<String> {
    let live = tasks.iter().filter(|task| task.desired_state() <= TaskState::Running);
    let live: Vec<&Task> = live.collect();
    let services: BTreeMap<&str, &Task> =
        live.iter().map(|task| (&*task.service_name, *task)).collect();
    let mut lines = BTreeSet::from_iter(firewall_messages(&live, nodes));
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
    use shoal_proto::v1::{HostCheck, NodeSpec, NodeStatus};

    use super::*;

    #[test]
    fn nodes_that_block_a_port_of_the_service_share_a_message() {
        let node = |name: &str, port: &str| {
            let note = HostCheck::Firewall.note(format!("ufw blocks {port}"), "allow it");
            let mut status = NodeStatus::default();
            status.warnings.get_or_insert_default().findings =
                vec![Finding { blocked_ports: vec![port.to_owned()], ..note }];
            let spec = NodeSpec { name: name.to_owned(), ..NodeSpec::default() };
            Node { spec: Some(spec), status: Some(status), ..Node::default() }
        };
        let port = PortSpec { published_port: 5432, ..PortSpec::default() };
        let task = Task { ports: vec![port], ..Task::default() };
        let nodes = [node("b", "5432/tcp"), node("a", "5432/tcp"), node("c", "5432/udp")];
        assert_eq!(messages(&[task], &nodes), ["on nodes a, b, ufw blocks 5432/tcp; allow it"]);
    }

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
