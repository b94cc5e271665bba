//! Interprets what nodes report about the firewalls on their hosts.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::net::firewall::BlockedPort;
use shoal_proto::v1::{
    ClosedPort, Finding, FindingSeverity, FirewallBlock, HostCheck, HostFirewall, HostPorts,
    NodeState, OwnedPorts, PortSpec, PublishMode,
};

use crate::rules::edge;
use crate::rules::placement::PlacementRules;
use crate::store::text::{MAX_NAME_LEN, truncate};
use crate::store::{Node, Service, Store};

/// Maximum number of blocks that are stored per node, and of addresses per block.
const MAX_BLOCKS: usize = 32;
/// Maximum number of port intervals per block, and of kept ports per node.
const MAX_PORTS: usize = 512;
/// Maximum length of a fix in bytes.
const MAX_FIX_LEN: usize = 1000;
/// Maximum number of node names in a description.
const MAX_NAMES: usize = 10;

fn findings(node: &Node) -> impl Iterator<Item = &Finding> {
    let is_up = node.status.state() != NodeState::Down;
    node.status
        .findings()
        .iter()
        .filter(move |finding| is_up && finding.check() == HostCheck::Firewall)
}

/// Returns the finding that a firewall on the node blocks `port`, such as `443/tcp`.
#[must_use]
pub fn blocking<'a>(node: &'a Node, port: &str) -> Option<&'a Finding> {
    findings(node).find(|finding| finding.blocked_ports.iter().any(|blocked| blocked == port))
}

/// Returns whether every edge node that is not down blocks `port`.
pub(crate) fn is_blocked_everywhere(store: &Store, port: &str) -> bool {
    let mut nodes =
        edge::nodes(store).filter(|node| node.status.state() != NodeState::Down).peekable();
    nodes.peek().is_some() && nodes.all(|node| blocking(node, port).is_some())
}

/// Describes the firewall problems that affect a node's containers. Probes between hosts do not
/// show them.
pub fn container_errors(node: &Node) -> impl Iterator<Item = String> {
    findings(node)
        .filter(|finding| {
            finding.severity() == FindingSeverity::Error && finding.blocked_ports.is_empty()
        })
        .map(|finding| format!("node {}: {}", node.spec.name, finding.summary()))
}

/// Limits the size of a node's report, and removes control characters.
pub(crate) fn sanitize(report: &HostFirewall) -> HostFirewall {
    let line = |text: &str, limit| truncate(text, limit).replace(char::is_control, " ");
    let name = |text: &String| line(text, MAX_NAME_LEN);
    let block = |block: &FirewallBlock| FirewallBlock {
        firewall: line(&block.firewall, MAX_FIX_LEN),
        host_ips: block.host_ips.iter().take(MAX_BLOCKS).map(name).collect(),
        ports: block.ports.iter().take(MAX_PORTS).copied().collect(),
        fix: line(&block.fix, MAX_FIX_LEN),
        ..*block
    };
    let kept = |kept: &OwnedPorts| OwnedPorts {
        owner_id: name(&kept.owner_id),
        host_ip: name(&kept.host_ip),
        ..*kept
    };
    HostFirewall {
        blocks: report.blocks.iter().take(MAX_BLOCKS).map(block).collect(),
        kept_ports: report.kept_ports.iter().take(MAX_PORTS).map(kept).collect(),
        ..*report
    }
}

/// Returns the host-mode ports of all services, if `node` awaits them. It keeps them open after its
/// upgrade from 0.3, and knows only those of the tasks that it runs.
pub(crate) fn host_ports_for(store: &Store, node: &Node) -> Option<HostPorts> {
    node.status.firewall.as_ref().filter(|firewall| firewall.awaits_host_ports)?;

    let mut ports = Vec::new();
    for service in store.services() {
        let on_host = service.spec.ports.iter().filter(|port| port.mode() == PublishMode::Host);
        ports.extend(on_host.map(|port| OwnedPorts::of(&service.id.to_string(), port)));
    }
    Some(HostPorts { ports })
}

/// Returns the ports of `service` that a firewall closes on the nodes that publish them. The ports
/// need not be open yet, so the answer holds as soon as a deploy is committed.
#[must_use]
pub fn closed_ports(store: &Store, service: &Service) -> Vec<ClosedPort> {
    if service.spec.ports.is_empty() || service.is_stopped() {
        return Vec::new();
    }

    let id = service.id.to_string();
    let mut closed: BTreeMap<BlockedPort, BTreeSet<&str>> = BTreeMap::new();
    for (node, port) in published_on_nodes(store, service) {
        let is_up = node.status.state() != NodeState::Down;
        let Some(firewall) = node.status.firewall.as_ref().filter(|_| is_up) else { continue };
        for blocked in firewall.blocked(&id, &port) {
            closed.entry(blocked).or_default().insert(&node.spec.name);
        }
    }

    let stack = service.stack.and_then(|id| store.stack(id));
    let describe = |(blocked, names): (BlockedPort, BTreeSet<&str>)| {
        let nodes: Vec<String> = names.into_iter().map(str::to_owned).collect();
        ClosedPort {
            service: service.spec.name.clone(),
            stack: stack.map(|stack| stack.spec.name.clone()).unwrap_or_default(),
            description: format!("on {}, {blocked}", list_nodes(&nodes)),
            port: blocked.port,
            nodes,
        }
    };
    closed.into_iter().map(describe).collect()
}

/// Returns each port of `service` with each node that publishes it. Until all tasks are placed, a
/// host-mode port counts on every node that the constraints allow.
fn published_on_nodes<'a>(store: &'a Store, service: &Service) -> Vec<(&'a Node, PortSpec)> {
    let tasks: Vec<_> = store.service_tasks(service.id).filter(|task| task.is_live()).collect();
    let is_placed = !tasks.is_empty() && tasks.iter().all(|task| task.node.is_some());
    let task_nodes: BTreeSet<_> = tasks.iter().filter_map(|task| task.node).collect();
    let rules = PlacementRules::for_service(service);
    let may_run_on = |node: &Node| {
        if is_placed { task_nodes.contains(&node.id) } else { rules.violation(node).is_none() }
    };

    let mut published: Vec<(&Node, PortSpec)> = Vec::new();
    for port in service.published() {
        let nodes: Vec<_> = match port.mode() {
            PublishMode::Ingress => edge::nodes(store).collect(),
            PublishMode::Host => store.nodes().filter(|node| may_run_on(node)).collect(),
        };
        published.extend(nodes.into_iter().map(|node| (&**node, port.clone())));
    }

    // These are the ports that the nodes have picked.
    for task in &tasks {
        if let Some(node) = task.node.and_then(|id| store.node(id)) {
            published.extend(task.status.ports.iter().map(|port| (&**node, port.clone())));
        }
    }
    published
}

fn list_nodes(names: &[String]) -> String {
    match names.split_at(names.len().min(MAX_NAMES)) {
        ([name], _) => format!("node {name}"),
        (listed, []) => format!("nodes {}", listed.join(", ")),
        (listed, rest) => format!("nodes {} and {} more", listed.join(", "), rest.len()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use shoal_proto::v1::PortInterval;

    use super::*;
    use crate::testing::{Cluster, edge_cluster, node, service};

    /// Returns three nodes that close all ports. The first two are edge nodes.
    fn cluster() -> Cluster {
        let mut cluster = Cluster::default();
        cluster.put(edge_cluster(&["node.labels.number!=3"]));
        let block = FirewallBlock {
            firewall: "ufw".to_owned(),
            host_ips: vec!["0.0.0.0".to_owned()],
            ports: vec![PortInterval { first: 1, last: 65535 }],
            fix: "allow {FIRST:LAST}".to_owned(),
            ..FirewallBlock::default()
        };
        for number in 1..=3 {
            let mut node = node(number);
            node.spec.name = format!("n{number}");
            node.spec.labels.insert("number".to_owned(), number.to_string());
            let (blocks, awaits_host_ports) = (vec![block.clone()], number == 1);
            node.status.firewall =
                Some(HostFirewall { blocks, awaits_host_ports, ..HostFirewall::default() });
            cluster.put(node);
        }
        cluster
    }

    /// Returns a service without tasks that may run only on the third node.
    fn database(mode: PublishMode) -> Service {
        let mut database = service(1, "db", 1);
        let spec = Arc::make_mut(&mut database.spec);
        spec.ports =
            vec![PortSpec { published_port: 5432, mode: mode.into(), ..Default::default() }];
        let placement = spec.task.get_or_insert_default().placement.get_or_insert_default();
        placement.constraints.push("node.labels.number==3".to_owned());
        database
    }

    #[test]
    fn port_is_closed_on_the_nodes_that_will_publish_it() {
        for (mode, nodes) in
            [(PublishMode::Ingress, "nodes n1, n2"), (PublishMode::Host, "node n3")]
        {
            let closed = closed_ports(&cluster().store, &database(mode));
            assert_eq!(
                Vec::from_iter(closed.into_iter().map(|port| port.description)),
                [format!("on {nodes}, ufw blocks the published port 5432/tcp; allow 5432")]
            );
        }
    }

    #[test]
    fn only_a_node_that_awaits_them_gets_the_host_ports() {
        let mut cluster = cluster();
        cluster.put(database(PublishMode::Host));
        let count = |number| {
            let stored = cluster.store.node(node(number).id).unwrap();
            host_ports_for(&cluster.store, stored).map(|list| list.ports.len())
        };
        assert_eq!([count(1), count(2)], [Some(1), None]);
    }
}
