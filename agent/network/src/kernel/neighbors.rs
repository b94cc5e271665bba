//! Reads neighbor and forwarding database (FDB) entries (linux/neighbour.h).

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use netlink_packet_core::{NLM_F_DUMP, NlasIterator};
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_ROUTE;
use nix::libc;

use crate::kernel::netlink::{Frame, dump_table, request};

/// Size of `struct ndmsg` in bytes. The attributes follow it.
const HEADER_SIZE: usize = 12;
/// Offset of the interface index in `struct ndmsg` and in `struct ifinfomsg`.
const DEVICE_OFFSET: usize = 4;
/// Offset of `ndm_used` in `struct nda_cacheinfo`.
const USED_OFFSET: usize = 4;
/// The unit of `ndm_used` (`USER_HZ`).
const CLOCK_TICK: Duration = Duration::from_millis(10);

/// Returns, for each remote address of the VXLAN interface `device`, the time since the interface
/// last sent a packet to it. May wait for the RTNL lock.
///
/// # Errors
///
/// Returns an error if the netlink dump fails.
pub(crate) fn idle_times(device: u32) -> io::Result<BTreeMap<Ipv4Addr, Duration>> {
    // Without strict checking, the kernel expects a `struct ifinfomsg` that selects the interface.
    let selector = [&[libc::AF_BRIDGE as u8, 0, 0, 0][..], &device.to_ne_bytes(), &[0; 8]].concat();
    let socket = Socket::new(NETLINK_ROUTE)?;

    let mut times = BTreeMap::new();
    dump_table(&socket, &request(libc::RTM_GETNEIGH, NLM_F_DUMP, &selector), |entry| {
        times.extend(idle_time(entry));
    })?;
    Ok(times)
}

/// Returns whether a neighbor or FDB entry belongs to the interface `device`.
pub(crate) fn is_on(entry: &Frame<'_>, device: u32) -> bool {
    number_at(entry.payload(), DEVICE_OFFSET) == Some(device)
}

/// Parses the remote address of an FDB entry, and the time since its last use.
fn idle_time(entry: &Frame<'_>) -> Option<(Ipv4Addr, Duration)> {
    let mut remote = None;
    let mut ticks = None;
    for attribute in NlasIterator::new(entry.payload().get(HEADER_SIZE..)?).map_while(Result::ok) {
        match attribute.kind() {
            libc::NDA_DST => remote = <[u8; 4]>::try_from(attribute.value()).ok(),
            libc::NDA_CACHEINFO => ticks = number_at(attribute.value(), USED_OFFSET),
            _ => {}
        }
    }
    Some((Ipv4Addr::from(remote?), CLOCK_TICK * ticks?))
}

fn number_at(bytes: &[u8], offset: usize) -> Option<u32> {
    Some(u32::from_ne_bytes(*bytes.get(offset..)?.first_chunk::<4>()?))
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::process::Command;

    use nix::sched::{CloneFlags, unshare};

    use super::*;
    use crate::kernel::link;
    use crate::kernel::route_events::RouteEvents;

    fn shell(script: &str) {
        assert!(Command::new("sh").args(["-ec", script]).status().unwrap().success(), "{script}");
    }

    /// Moves the thread to a new network namespace, and returns a VXLAN interface on which
    /// 10.0.0.N is behind the remote address 192.0.2.N.
    fn overlay() -> u32 {
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        shell(
            "ip link add vx up type vxlan id 1 dstport 2377 nolearning
             ip address add 10.0.0.1/24 dev vx
             for host in 2 3; do
               bridge fdb add 02:00:00:00:00:0$host dev vx dst 192.0.2.$host
               ip neighbor add 10.0.0.$host lladdr 02:00:00:00:00:0$host dev vx
             done",
        );
        link::index("vx").unwrap()
    }

    #[test]
    fn packet_resets_only_the_idle_time_of_its_peer() {
        if shoal_prereq::lacks_root() {
            return;
        }
        let device = overlay();
        std::thread::sleep(CLOCK_TICK * 10);

        UdpSocket::bind("10.0.0.1:0").unwrap().send_to(&[0], "10.0.0.3:9").unwrap();
        let times = idle_times(device).unwrap();
        let [idle, used] = [2, 3].map(|host| times[&Ipv4Addr::new(192, 0, 2, host)]);
        assert!(idle >= used + CLOCK_TICK * 5, "{times:?}");
    }

    #[test]
    fn reports_changed_entries_of_one_interface() {
        if shoal_prereq::lacks_root() {
            return;
        }
        let device = overlay();
        shell("ip link add other up type bridge");
        let events = RouteEvents::subscribe_to_neighbors().unwrap();

        for (command, is_change) in [
            ("ip neighbor add 10.1.0.2 lladdr 02:00:00:00:00:09 dev other", false),
            ("ip neighbor replace 10.0.0.2 lladdr 02:00:00:00:00:09 dev vx", true),
            ("ip neighbor delete 10.0.0.3 dev vx", true),
            ("bridge fdb delete 02:00:00:00:00:02 dev vx", true),
        ] {
            shell(command);
            assert_eq!(events.take_neighbors_of(device), is_change, "{command}");
        }
    }
}
