//! Keeps forwarded queries from bypassing a client's gateway container (decision 0048).
//!
//! The client's routing table is read before each upstream query. Watching it would race with a
//! container that changes its default route and immediately resolves a name.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::OnceLock;

use ipnet::Ipv4Net;
use rustix::fs::{Mode, OFlags, openat};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};
use serde::{Deserialize, Serialize};

/// Bytes to read from a routing table. It is sorted by destination, so default routes come first.
const MAX_TABLE_BYTES: usize = 4096;

static PROCFS: OnceLock<OwnedFd> = OnceLock::new();

/// The routes of the local containers, by the source address of their queries.
pub(crate) type RoutesByClient = BTreeMap<IpAddr, ClientRoutes>;

/// The location of a container's routing table, and the gateways that it started with.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ClientRoutes {
    /// A process in the container's network namespace.
    pub(crate) pid: u32,
    /// Whether the container can change its own routes.
    pub(crate) is_router: bool,
    /// The gateway address and prefix length of each of its networks.
    pub(crate) gateways: Vec<Ipv4Net>,
}

/// Opens a private instance of procfs, which the host's `hidepid` does not affect. Requires root.
pub(crate) fn open_procfs() -> io::Result<()> {
    let context = fsopen("proc", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&context)?;
    let root = fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::MOUNT_ATTR_RDONLY)?;
    PROCFS.get_or_init(|| root);
    Ok(())
}

impl ClientRoutes {
    /// Removes the servers outside the container's networks if it uses a gateway container. A router
    /// whose table is unreadable is assumed to use one.
    pub(super) fn restrict(&self, servers: &mut Vec<SocketAddr>) {
        if self.read_table().map_or(self.is_router, |table| self.uses_gateway_container(&table)) {
            servers.retain(|server| matches!(server.ip(), IpAddr::V4(ip) if self.is_neighbor(ip)));
        }
    }

    fn read_table(&self) -> io::Result<String> {
        let (path, flags) = (format!("{}/net/route", self.pid), OFlags::RDONLY | OFlags::CLOEXEC);
        let mut file = match PROCFS.get() {
            Some(root) => File::from(openat(root, path.as_str(), flags, Mode::empty())?),
            None => File::open(format!("/proc/{path}"))?,
        };
        let mut table = [0; MAX_TABLE_BYTES];
        let length = file.read(&mut table)?;
        Ok(String::from_utf8_lossy(&table[..length]).into_owned())
    }

    /// Returns whether a neighbor is the next hop of a default route, or of the route to 0.0.0.0/1
    /// that often overrides it.
    fn uses_gateway_container(&self, table: &str) -> bool {
        let address =
            |hex: &str| Some(Ipv4Addr::from(u32::from_str_radix(hex, 16).ok()?.to_ne_bytes()));
        table.lines().any(|line| {
            let mut columns = line.split_ascii_whitespace().skip(1).map_while(address);
            let (destination, next_hop) = (columns.next(), columns.next());
            destination == Some(Ipv4Addr::UNSPECIFIED)
                && next_hop.is_some_and(|next_hop| self.is_neighbor(next_hop))
        })
    }

    /// Returns whether `address` is on one of the container's networks and is not its gateway.
    fn is_neighbor(&self, address: Ipv4Addr) -> bool {
        self.gateways.iter().any(|gateway| gateway.contains(&address) && gateway.addr() != address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(is_router: bool) -> ClientRoutes {
        ClientRoutes { pid: 0, is_router, gateways: vec!["10.1.0.1/24".parse().unwrap()] }
    }

    #[test]
    fn detects_default_route_through_neighbor() {
        for (destination, next_hop, expected) in [
            ([0, 0, 0, 0], [10, 1, 0, 3], true),
            ([0, 0, 0, 0], [10, 1, 0, 1], false),
            ([192, 0, 2, 0], [10, 1, 0, 3], false),
            // The tunnels of a VPN container.
            ([0, 0, 0, 0], [10, 8, 0, 1], false),
            ([0, 0, 0, 0], [0, 0, 0, 0], false),
        ] {
            let [to, via] = [destination, next_hop].map(u32::from_ne_bytes);
            let table = format!("Iface\tDestination\tGateway\neth0\t{to:08X}\t{via:08X}\t0003\n");
            assert_eq!(client(true).uses_gateway_container(&table), expected, "{table}");
        }
    }

    #[test]
    fn unreadable_table_restricts_only_routers() {
        let all: [SocketAddr; 4] = ["10.1.0.3:53", "10.1.0.1:53", "127.0.0.53:53", "[::1]:53"]
            .map(|server| server.parse().unwrap());
        for (is_router, kept) in [(true, 1), (false, 4)] {
            let mut servers = all.to_vec();
            client(is_router).restrict(&mut servers);
            assert_eq!(servers, &all[..kept]);
        }
    }
}
