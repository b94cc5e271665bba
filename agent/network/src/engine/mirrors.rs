//! Keeps the replication of mirrored volumes inside the overlay
//! (docs/internals/mirrors.md#confining-the-replication).

use std::net::Ipv4Addr;
use std::sync::atomic::Ordering;

use rtnetlink::RouteMessageBuilder;
use rtnetlink::packet_route::route::RouteType;
use shoal_proto::net::NODE_SUBNET;

use super::{Applied, Engine, Shared};
use crate::error::NetworkError;
use crate::kernel::link;

/// Metric of the default instance's blackhole route. The overlay's own routes take precedence.
const BLACKHOLE_METRIC: u32 = 65_000;

impl Engine {
    /// Returns whether the firewall confines the port of a mirror to the overlay and to the peer
    /// with the overlay address `peer`. DRBD must not connect before that.
    #[must_use]
    pub fn guards_mirror(&self, port: u16, peer: Ipv4Addr) -> bool {
        self.shared.guarded_mirrors.lock().get(&port) == Some(&Some(peer))
            && !self.shared.are_rules_lost.load(Ordering::Relaxed)
    }

    /// Reconciles the route that keeps replicated blocks off the default route if both the
    /// overlay's routes and the firewall rules are removed.
    pub(super) async fn ensure_blackhole(&self, applied: &mut Applied) -> Result<(), NetworkError> {
        let Shared { netlink, names, .. } = &*self.shared;
        if applied.has_blackhole == Some(applied.has_mirrors) {
            return Ok(());
        }
        let route = RouteMessageBuilder::<Ipv4Addr>::new()
            .destination_prefix(NODE_SUBNET.network(), NODE_SUBNET.prefix_len())
            .kind(RouteType::BlackHole)
            .priority(BLACKHOLE_METRIC + u32::from(names.number()))
            .build();
        let done = match applied.has_mirrors {
            true => netlink.route().add(route).execute().await,
            false => netlink.route().del(route).execute().await,
        };
        match done {
            Err(error) if link::exists_already(&error) || link::is_missing(&error) => {}
            other => {
                other.map_err(NetworkError::netlink("update the blackhole route of mirrors"))?
            }
        }
        applied.has_blackhole = Some(applied.has_mirrors);
        Ok(())
    }
}
