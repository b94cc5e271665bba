//! Reads the usage of the host and of network interfaces from `/proc` (proc(5)). Values that cannot
//! be read are zero.

use std::path::Path;

use nix::sys::statvfs::statvfs;
use procfs_core::net::InterfaceDeviceStatus;
use procfs_core::{DiskStat, FromBufRead, FromBufReadSI, KernelStats};
use shoal_files::procfs::SYSTEM;
use shoal_proto::v1::PacketCounters;

use crate::host::{host_memory, read_lossy};

/// Unit of `/proc/diskstats`, whatever the device's own sector size.
const SECTOR_BYTES: u64 = 512;

/// Cumulative traffic of a network interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Interface {
    pub name: String,
    pub received_bytes: u64,
    pub sent_bytes: u64,
    pub received_packets: PacketCounters,
    pub sent_packets: PacketCounters,
}

/// Counters and capacity of the host.
#[derive(Debug, Default)]
pub struct HostSample {
    /// Number of online CPUs.
    pub cpus: u32,
    /// CPU time spent running processes and interrupts.
    pub cpu_seconds: f64,
    /// `MemTotal` in /proc/meminfo.
    pub memory_total_bytes: u64,
    /// `MemAvailable` in /proc/meminfo.
    pub memory_available_bytes: u64,
    /// External interfaces only. Bridges, tunnels and VLANs would count the same packets again.
    pub interfaces: Vec<Interface>,
    /// Bytes read from physical disks.
    pub read_bytes: u64,
    /// Bytes written to physical disks.
    pub written_bytes: u64,
    /// Size of the data directory's filesystem without reserved blocks, so that usage matches df(1).
    pub disk_total_bytes: u64,
    /// Free space on the data directory's filesystem.
    pub disk_available_bytes: u64,
}

impl HostSample {
    pub(super) fn read(data_dir: &Path) -> Self {
        let (cpus, cpu_seconds) = parse_cpu(&read_lossy("/proc/stat"));
        let (memory_total_bytes, memory_available_bytes) = host_memory();
        let (read_bytes, written_bytes) =
            parse_disks(&read_lossy("/proc/diskstats"), |name| is_physical("block", name));
        let (disk_total_bytes, disk_available_bytes) = statvfs(data_dir).map_or((0, 0), |disk| {
            let usable = disk.blocks().saturating_sub(disk.blocks_free()) + disk.blocks_available();
            (usable * disk.fragment_size(), disk.blocks_available() * disk.fragment_size())
        });

        Self {
            cpus,
            cpu_seconds,
            memory_total_bytes,
            memory_available_bytes,
            interfaces: external_interfaces(),
            read_bytes,
            written_bytes,
            disk_total_bytes,
            disk_available_bytes,
        }
    }
}

/// Returns the non-loopback interfaces in the network namespace of process `pid`.
pub(crate) fn process_interfaces(pid: u32) -> Vec<Interface> {
    parse_interfaces(&read_lossy(format!("/proc/{pid}/net/dev")))
}

/// Returns the bytes received and sent in the network namespace of process `pid`.
pub(crate) fn process_traffic(pid: u32) -> (u64, u64) {
    total_traffic(&process_interfaces(pid))
}

/// Returns the bytes that `interfaces` have received and sent.
pub(super) fn total_traffic(interfaces: &[Interface]) -> (u64, u64) {
    let received = interfaces.iter().map(|interface| interface.received_bytes).sum();
    (received, interfaces.iter().map(|interface| interface.sent_bytes).sum())
}

/// Returns the physical interfaces or, on a host that is itself a container, those with a default
/// route.
fn external_interfaces() -> Vec<Interface> {
    let all = parse_interfaces(&read_lossy("/proc/net/dev")).into_iter();
    let (physical, mut others): (Vec<_>, Vec<_>) =
        all.partition(|interface| is_physical("net", &interface.name));
    if !physical.is_empty() {
        return physical;
    }

    // Each row starts with the interface and the destination, which is zero for a default route.
    let routes = read_lossy("/proc/net/route");
    others.retain(|interface| routes.contains(&format!("\n{}\t00000000\t", interface.name)));
    others
}

fn is_physical(class: &str, name: &str) -> bool {
    Path::new(&format!("/sys/class/{class}/{name}/device")).exists()
}

/// Returns the number of CPUs, and their user, nice, system, irq and softirq time.
fn parse_cpu(stat: &str) -> (u32, f64) {
    let Ok(stat) = KernelStats::from_buf_read(stat.as_bytes(), &SYSTEM) else { return (0, 0.0) };
    let total = &stat.total;
    let interrupts = total.irq.unwrap_or(0) + total.softirq.unwrap_or(0);
    let ticks = total.user + total.nice + total.system + interrupts;
    (stat.cpu_time.len() as u32, ticks as f64 / SYSTEM.ticks_per_second as f64)
}

/// Returns the interfaces in `/proc/net/dev` other than loopback, sorted by name.
fn parse_interfaces(text: &str) -> Vec<Interface> {
    let Ok(table) = InterfaceDeviceStatus::from_buf_read(text.as_bytes()) else {
        return Vec::new();
    };
    let packets = |transferred, errors, dropped| PacketCounters { transferred, errors, dropped };
    let devices = table.0.into_values().filter(|device| device.name != "lo");
    let mut interfaces: Vec<Interface> = devices
        .map(|device| Interface {
            name: device.name,
            received_bytes: device.recv_bytes,
            sent_bytes: device.sent_bytes,
            received_packets: packets(device.recv_packets, device.recv_errs, device.recv_drop),
            sent_packets: packets(device.sent_packets, device.sent_errs, device.sent_drop),
        })
        .collect();
    interfaces.sort_by(|first, second| first.name.cmp(&second.name));
    interfaces
}

/// Returns the bytes read from and written to the devices that `is_counted` accepts.
fn parse_disks(text: &str, is_counted: impl Fn(&str) -> bool) -> (u64, u64) {
    let disks = text.lines().filter_map(|line| DiskStat::from_line(line).ok());
    disks.filter(|disk| is_counted(&disk.name)).fold((0, 0), |(read, written), disk| {
        (read + disk.sectors_read * SECTOR_BYTES, written + disk.sectors_written * SECTOR_BYTES)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_kernel_tables() {
        let stat = "cpu  100 20 30 9000 500 1 49 7 0 0\ncpu0 1 0 0 0\ncpu1 1 0 0 0\n\
                    intr 5\nctxt 6\nbtime 7\nprocesses 8\n";
        assert_eq!(parse_cpu(stat), (2, 2.0));
        let net = "Inter-| Receive\n face |bytes\n    lo: 9 0 0 0 0 0 0 0 9 0 0 0 0 0 0 0\n  \
                   eth0: 12 1 0 0 0 0 0 0 34 1 0 0 0 0 0 0\n";
        assert_eq!(total_traffic(&parse_interfaces(net)), (12, 34));
        let disks = " 8 0 sda 1 0 2 0 1 0 4 0 0 0 0\n 8 1 sda1 1 0 2 0 1 0 4 0 0 0 0\n";
        assert_eq!(parse_disks(disks, |name| name == "sda"), (1024, 2048));
    }

    #[test]
    fn reads_the_tables_of_the_running_kernel() {
        let host = HostSample::read(Path::new("/"));
        assert!(host.cpus > 0 && host.cpu_seconds > 0.0, "{host:?}");
        assert!((1..=host.memory_total_bytes).contains(&host.memory_available_bytes), "{host:?}");
    }
}
