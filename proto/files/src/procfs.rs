//! Adapters for `procfs-core`, which parses the tables of /proc.

use std::io::Read;

use procfs_core::net::TcpNetEntries;
pub use procfs_core::net::{TcpNetEntry, TcpState};
use procfs_core::{ExplicitSystemInfo, FromBufReadSI};

/// The constants of the kernel's interface. Shoal parses nothing that depends on the boot time or
/// the page size.
pub const SYSTEM: ExplicitSystemInfo = ExplicitSystemInfo {
    // `USER_HZ`, the unit of CPU times (proc(5)).
    ticks_per_second: 100,
    is_little_endian: cfg!(target_endian = "little"),
    boot_time_secs: 0,
    page_size: 0,
};

/// Parses one row of a table of TCP or UDP sockets (proc_net(5)). Returns `None` for the heading.
///
/// A table can have a million rows, and lists the listening sockets first. Parsing it by rows lets
/// the caller stop early.
#[must_use]
pub fn socket(row: &str) -> Option<TcpNetEntry> {
    let heading: &[u8] = b"\n";
    TcpNetEntries::from_buf_read(heading.chain(row.as_bytes()), &SYSTEM).ok()?.0.pop()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::{TcpListener, UdpSocket};

    use super::*;
    use crate::kernel_file::read_lossy;

    #[test]
    fn finds_sockets_in_the_tables_of_the_kernel() {
        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
        let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
        for (name, address, state) in [
            ("tcp", tcp.local_addr().unwrap(), TcpState::Listen),
            ("udp", udp.local_addr().unwrap(), TcpState::Close),
        ] {
            // A read can skip a row while other processes close sockets.
            let found = (0..10).find_map(|_| {
                let table = read_lossy(format!("/proc/thread-self/net/{name}"));
                table.lines().filter_map(socket).find(|socket| socket.local_address == address)
            });
            assert_eq!(found.map(|socket| socket.state), Some(state), "{name}");
        }
    }
}
