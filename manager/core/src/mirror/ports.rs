//! Allocates the port and the secret with which the two copies of a mirror connect.

use std::collections::BTreeSet;

use shoal_proto::NodeId;
use shoal_proto::v1::{MirrorStandby, PortSpec};
use shoal_proto::volume::mirror::PORTS;

use crate::clock_random::Context;
use crate::store::{Node, Store, Volume};

/// The ports that one pass has allocated, which the store does not show yet.
#[derive(Default)]
pub(super) struct Ports(BTreeSet<(NodeId, u32)>);

impl Ports {
    /// Returns a standby with a new port and secret, or `None` if no port is free.
    pub(super) fn new_standby(
        &mut self,
        store: &Store,
        volume: &Volume,
        node: &Node,
        context: &mut Context<'_>,
    ) -> Option<MirrorStandby> {
        Some(MirrorStandby {
            node_id: node.id.to_string(),
            node_name: node.spec.name.clone(),
            port: self.allocate(store, volume, node, context)?,
            secret: format!("{:032x}", context.bits()),
            ..MirrorStandby::default()
        })
    }

    pub(super) fn allocate(
        &mut self,
        store: &Store,
        volume: &Volume,
        standby: &Node,
        context: &mut Context<'_>,
    ) -> Option<u32> {
        let nodes = [volume.node?, standby.id];
        let free = free_ports(store, nodes);
        let free: Vec<u32> = free
            .filter(|port| nodes.iter().all(|node| !self.0.contains(&(*node, *port))))
            .collect();

        let index = usize::try_from(context.bits().checked_rem(free.len() as u128)?).ok()?;
        self.0.extend(nodes.map(|node| (node, free[index])));
        Some(free[index])
    }
}

/// Returns the ports that no service publishes and no mirror of either node uses.
pub(super) fn free_ports(store: &Store, nodes: [NodeId; 2]) -> impl Iterator<Item = u32> {
    let neighbors = nodes.into_iter().flat_map(|node| store.node_volumes(node));
    let used: BTreeSet<u32> = neighbors
        .filter_map(|volume| Some(volume.mirror.as_ref()?.standby.as_ref()?.port))
        .collect();
    let published = store.services().flat_map(|service| &service.spec.ports);
    let published: Vec<&PortSpec> = published
        .filter(|port| (1..=u32::from(*PORTS.end())).contains(&port.published_port))
        .collect();

    PORTS.map(u32::from).filter(move |port| {
        let own = PortSpec { published_port: *port, ..PortSpec::default() };
        !used.contains(port) && !published.iter().any(|other| own.overlaps(other))
    })
}
