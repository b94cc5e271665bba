//! Finds the ports that no ready edge node serves, because other programs hold them.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::v1::{PortSpec, PublishMode};

use super::is_ready;
use crate::store::{Node, Store};

/// Names the published ports and routes that all ready nodes among `nodes` fail to serve.
pub(crate) fn unserved<'a>(
    store: &Store,
    nodes: impl Iterator<Item = &'a Arc<Node>>,
) -> BTreeSet<String> {
    let failures = nodes.filter(|node| is_ready(node)).map(|node| failures(store, node));
    failures.reduce(|common, next| &common & &next).unwrap_or_default()
}

fn failures(store: &Store, node: &Node) -> BTreeSet<String> {
    let conflicts = node.status.port_conflicts.iter().filter(|conflict| !conflict.loopback);
    let ports = conflicts.filter_map(|conflict| {
        let service = store.service(conflict.service_id.parse().ok()?)?;
        // In a range, a port without a listener is the source port of an outbound connection.
        let is_lost = |port: &PortSpec| {
            port.mode() == PublishMode::Ingress
                && conflict.is_for(port)
                && (port.extra_ports == 0 || !conflict.holder.is_empty())
        };
        (!service.is_stopped() && service.ports.iter().any(is_lost)).then(|| {
            format!("port {}/{} of {}", conflict.port, conflict.protocol(), service.spec.name)
        })
    });
    let proxy = node.status.warnings.iter().filter(|warnings| !warnings.ingress.is_empty());
    ports.chain(proxy.map(|_| "the HTTP routes".to_owned())).collect()
}
