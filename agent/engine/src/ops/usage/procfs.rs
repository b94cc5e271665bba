//! Reads the usage of the host and of network interfaces from `/proc` (proc(5)). Values that cannot
//! be read are zero.

use std::path::Path;

use nix::sys::statvfs::statvfs;
use shoal_proto::v1::PacketCounters;

use crate::host::read_lossy;

/// `USER_HZ`, the unit of CPU times in `/proc`.
const TICKS_PER_SECOND: f64 = 100.0;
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

/// Returns the host's total and available memory in bytes.
pub(crate) fn host_memory() -> (u64, u64) {
    let text = read_lossy("/proc/meminfo");
    let bytes = |name: &str| {
        let value = text.lines().find_map(|line| line.strip_prefix(name));
        column(value.unwrap_or_default(), 0) * 1024
    };
    (bytes("MemTotal:"), bytes("MemAvailable:"))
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

fn column(line: &str, index: usize) -> u64 {
    line.split_whitespace().nth(index).and_then(|value| value.parse().ok()).unwrap_or(0)
}

/// Returns the number of CPUs, and their user, nice, system, irq and softirq time.
fn parse_cpu(stat: &str) -> (u32, f64) {
    let mut lines = stat.lines().take_while(|line| line.starts_with("cpu"));
    let total = lines.next().unwrap_or_default();
    let ticks: u64 = [1, 2, 3, 6, 7].map(|index| column(total, index)).iter().sum();
    (lines.count() as u32, ticks as f64 / TICKS_PER_SECOND)
}

/// Parses `/proc/net/dev`, whose rows have eight columns for receiving and then eight for sending.
fn parse_interfaces(text: &str) -> Vec<Interface> {
    let packets = |counts: &str, first: usize| PacketCounters {
        transferred: column(counts, first),
        errors: column(counts, first + 1),
        dropped: column(counts, first + 2),
    };
    let rows = text.lines().filter_map(|line| line.trim_start().split_once(':'));
    rows.filter(|(name, _)| *name != "lo")
        .map(|(name, counts)| Interface {
            name: name.to_owned(),
            received_bytes: column(counts, 0),
            sent_bytes: column(counts, 8),
            received_packets: packets(counts, 1),
            sent_packets: packets(counts, 9),
        })
        .collect()
}

/// Returns the bytes read from and written to the devices that `is_counted` accepts.
fn parse_disks(text: &str, is_counted: impl Fn(&str) -> bool) -> (u64, u64) {
    // Column 2 is the device name, and columns 5 and 9 are the sectors read and written.
    let rows = text.lines().filter(|line| line.split_whitespace().nth(2).is_some_and(&is_counted));
    rows.fold((0, 0), |(read, written), line| {
        (read + column(line, 5) * SECTOR_BYTES, written + column(line, 9) * SECTOR_BYTES)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_kernel_tables() {
        let stat = "cpu  100 20 30 9000 500 1 49 7 0 0\ncpu0 1\ncpu1 1\nintr 5\n";
        assert_eq!(parse_cpu(stat), (2, 2.0));
        let net = "Inter-| Receive\n    lo: 9 0 0 0 0 0 0 0 9\n  eth0:12 1 0 0 0 0 0 0 34 1\n";
        assert_eq!(total_traffic(&parse_interfaces(net)), (12, 34));
        let disks = " 8 0 sda 1 0 2 0 1 0 4 0\n 8 1 sda1 1 0 2 0 1 0 4 0\n";
        assert_eq!(parse_disks(disks, |name| name == "sda"), (1024, 2048));
    }
}
