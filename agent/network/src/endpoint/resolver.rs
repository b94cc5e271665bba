//! Makes Docker's resolver address, 127.0.0.11, reach the node from inside a container.
//!
//! A route sends that one loopback address to the gateway, where the firewall redirects port 53 to
//! the DNS server. The container's namespace needs no socket, NAT rule or connection tracking.
//!
//! The route requires `route_localnet`, with which the container would also accept packets for
//! 127.0.0.1 (CVE-2020-8558). The node must never deliver such packets.

use std::net::Ipv4Addr;

use rtnetlink::{Handle, RouteMessageBuilder};

use crate::error::NetworkError;
use crate::kernel::link::{add_route, index};
use crate::kernel::sysctl;
use crate::model::DOCKER_RESOLVER;

/// `RT_TABLE_LOCAL`, which has the route for 127.0.0.0/8 and precedes all other tables.
const LOCAL_TABLE: u32 = 255;

/// Adds the route through `device` in the calling thread's network namespace.
pub(super) async fn add(
    handle: &Handle,
    device: &str,
    gateway: Ipv4Addr,
) -> Result<(), NetworkError> {
    sysctl::set_for_interface("net.ipv4.conf.IFNAME.route_localnet", device, "1")?;
    let route = RouteMessageBuilder::<Ipv4Addr>::new()
        .destination_prefix(DOCKER_RESOLVER, 32)
        .gateway(gateway)
        .output_interface(index(device)?)
        .table_id(LOCAL_TABLE);
    let what = format!("add a route to {DOCKER_RESOLVER}");
    add_route(handle, route.build()).await.map_err(NetworkError::netlink(what))
}
