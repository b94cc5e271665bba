//! Network sysctls that containers require.

mod reported;

use std::fs;
use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use shoal_files::kernel_file::read_lossy;

pub(crate) use self::reported::ReportedValues;
use crate::error::NetworkError;
use crate::model::firewall::Family;

/// Minimum neighbor table thresholds. Garbage collection starts at `gc_thresh1`, and `gc_thresh3`
/// is the hard limit (arp(7)).
const NEIGHBOR_THRESHOLDS: [(&str, u32); 3] =
    [("gc_thresh3", 1 << 18), ("gc_thresh2", 1 << 15), ("gc_thresh1", 1 << 12)];

fn write(path: &Path, value: &str) -> Result<(), NetworkError> {
    crate::kernel::rtnl::call(|| fs::write(path, value)).map_err(NetworkError::io(path))
}

/// Sets a per-interface sysctl, such as `net.ipv4.conf.IFNAME.log_martians`, in the calling
/// thread's network namespace. Other sysctls are rejected because they could affect the host.
pub(crate) fn set_for_interface(name: &str, device: &str, value: &str) -> Result<(), NetworkError> {
    let is_of_device = name.starts_with("net.") && name.contains(".IFNAME.") && !name.contains('/');
    if !is_of_device {
        let source = io::Error::new(io::ErrorKind::InvalidInput, "not a per-interface sysctl");
        return Err(NetworkError::Io { path: PathBuf::from(name), source });
    }
    let parts = name.split('.').map(|part| if part == "IFNAME" { device } else { part });
    write(&Path::new("/proc/sys").join(parts.collect::<PathBuf>()), value)
}

/// Returns the directory of per-interface sysctls for an address family.
fn conf(family: Family) -> &'static Path {
    Path::new(match family {
        Family::V4 => "/proc/sys/net/ipv4/conf",
        Family::V6 => IPV6,
    })
}

fn read(path: &Path) -> String {
    read_lossy(path).trim().to_owned()
}

/// Returns the file of an interface's sysctl. `dir` is relative to `net`, such as `ipv4/conf`.
fn device_path(dir: &str, device: &str, key: &str) -> PathBuf {
    PathBuf::from(format!("/proc/sys/net/{dir}/{device}/{key}"))
}

/// Returns the ports excluded from automatic assignment (`ip_local_reserved_ports`).
pub(crate) fn reserved_ports() -> Vec<RangeInclusive<u16>> {
    let range = |text: &str| {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        Some(first.parse().ok()?..=last.parse().ok()?)
    };
    let all = read(Path::new("/proc/sys/net/ipv4/ip_local_reserved_ports"));
    all.split(',').filter_map(range).collect()
}

/// Returns the start of the host's ephemeral port range, which also applies to IPv6.
pub(crate) fn first_local_port() -> Option<u16> {
    read(Path::new("/proc/sys/net/ipv4/ip_local_port_range"))
        .split_whitespace()
        .next()?
        .parse()
        .ok()
}

/// Enables IP forwarding and returns whether it was disabled. The previous settings are saved for
/// [`non_forwarding_devices`] and [`restore_forwarding`]. Also raises `accept_ra` to 2, because a
/// forwarding host would otherwise ignore router advertisements and lose its IPv6 default route.
pub(crate) fn enable_forwarding(state: &Path, family: Family) -> Result<bool, NetworkError> {
    let conf = conf(family);
    let all = conf.join("all/forwarding");
    if read(&all) == "1" {
        return Ok(false);
    }

    let devices = fs::read_dir(conf).map_err(NetworkError::io(conf))?;
    let devices: Vec<PathBuf> = devices.filter_map(|device| Some(device.ok()?.path())).collect();
    let accept_ra_files = devices.iter().map(|device| device.join("accept_ra"));
    let accept_ra_files: Vec<PathBuf> = accept_ra_files.filter(|path| read(path) == "1").collect();

    let backup = backup_path(state, family);
    if !backup.exists() {
        let per_device =
            devices.iter().map(|device| device.join("forwarding")).filter(|path| *path != all);
        let per_device: Vec<PathBuf> = per_device.collect();
        let line = |path: &PathBuf| format!("{} {}\n", read(path), path.display());
        // Entries are restored in reverse order. `all` must be restored first because it overwrites
        // the others.
        let redirects = (family == Family::V4).then(|| conf.join("all/accept_redirects"));
        let saved = accept_ra_files.iter().chain(&redirects).chain(&per_device).chain([&all]);
        let before: String = saved.map(line).collect();
        write(&backup, &before)?;
    }

    // Do this before enabling forwarding, so that no advertised route is lost.
    for path in accept_ra_files {
        write(&path, "2")?;
    }
    write(&all, "1")?;
    Ok(true)
}

/// Returns the interfaces that had forwarding disabled before [`enable_forwarding`]. Interfaces
/// created later are excluded, because their owners may rely on forwarding.
pub(crate) fn non_forwarding_devices(state: &Path, family: Family) -> Vec<String> {
    let before = fs::read_to_string(backup_path(state, family)).unwrap_or_default();
    let devices = before.lines().filter_map(|line| {
        let device = line.strip_prefix("0 ")?.strip_suffix("/forwarding")?.rsplit('/').next()?;
        // Skip names that could be misparsed in firewall rules.
        let is_plain = device.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b));
        (is_plain && !["all", "default", "lo"].contains(&device)).then(|| device.to_owned())
    });
    let mut devices: Vec<String> = devices.collect();
    devices.sort();
    devices
}

/// Raises the neighbor table limits, but never lowers them. The table is shared by all network
/// namespaces, and a single container can exhaust the default of 1,024 entries.
pub(crate) fn raise_neighbor_limits() -> Result<(), NetworkError> {
    for family in ["ipv4", "ipv6"] {
        let dir = Path::new("/proc/sys/net").join(family).join("neigh/default");
        // Raise the hard limit first, so that the other thresholds stay below it.
        for (name, min) in NEIGHBOR_THRESHOLDS {
            let path = dir.join(name);
            let current = fs::read_to_string(&path).ok().and_then(|text| text.trim().parse().ok());
            if current.is_some_and(|current: u32| current < min) {
                write(&path, &min.to_string())?;
            }
        }
    }
    Ok(())
}

/// Returns whether [`enable_forwarding`] had to change the host's settings.
pub(crate) fn has_enabled_forwarding(state: &Path, family: Family) -> bool {
    backup_path(state, family).exists()
}

/// Returns the host's interfaces, and the pseudo-interfaces `all` and `default`.
pub(crate) fn devices(family: Family) -> Vec<String> {
    let entries = fs::read_dir(conf(family)).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

/// Returns the interfaces that were created after [`enable_forwarding`], sorted.
pub(crate) fn added_devices(state: &Path, family: Family) -> Vec<String> {
    let before = read(&backup_path(state, family));
    let mut added = devices(family);
    added.retain(|device| !before.contains(&format!("/{device}/forwarding")));
    added.sort();
    added
}

/// Restores the forwarding settings saved by [`enable_forwarding`].
pub(crate) fn restore_forwarding(state: &Path, family: Family) -> Result<(), NetworkError> {
    restore(&backup_path(state, family))
}

/// Deletes the settings saved by [`enable_forwarding`], which makes the current settings the host's.
pub(crate) fn discard_backups(state: &Path) -> Result<(), NetworkError> {
    let backups = [Family::V4, Family::V6].map(|family| backup_path(state, family));
    let mut existing = backups.iter().filter(|backup| backup.exists());
    existing.try_for_each(|backup| fs::remove_file(backup).map_err(NetworkError::io(backup)))
}

/// Returns the `accept_ra` settings of [`enable_forwarding`] that are back at their old value. An
/// interface on which the operator has turned advertisements off is left alone.
pub(crate) fn reverted_accept_ra(state: &Path) -> Settings {
    let before = read(&backup_path(state, Family::V6));
    let paths = before.lines().filter_map(|line| line.strip_prefix("1 ")).map(PathBuf::from);
    let reverted = paths.filter(|path| path.ends_with("accept_ra") && read(path) == "1");
    Settings(reverted.map(|path| (path, "2")).collect())
}

/// Returns the file with the settings from before [`enable_forwarding`], as `VALUE PATH` lines.
fn backup_path(state: &Path, family: Family) -> PathBuf {
    state.join(match family {
        Family::V4 => "ipv4.before",
        Family::V6 => "ipv6.before",
    })
}

fn restore(backup: &Path) -> Result<(), NetworkError> {
    let before = match fs::read_to_string(backup) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        read => read.map_err(NetworkError::io(backup))?,
    };
    for (value, path) in before.lines().rev().filter_map(|line| line.split_once(' ')) {
        // The interface may have been removed.
        if Path::new(path).exists() {
            write(Path::new(path), value)?;
        }
    }
    fs::remove_file(backup).map_err(NetworkError::io(backup))
}

const IPV6: &str = "/proc/sys/net/ipv6/conf";

/// Returns whether the kernel supports IPv6.
pub(crate) fn has_ipv6() -> bool {
    Path::new(IPV6).exists()
}

/// Enables IPv6 on an interface, regardless of the host's default.
pub(crate) fn enable_ipv6(device: &str) -> Result<(), NetworkError> {
    let conf = Path::new(IPV6);
    if !has_ipv6() {
        return Err(NetworkError::NoIpv6);
    }
    write(&conf.join(device).join("disable_ipv6"), "0")
}

/// Sysctl files and their required values.
#[must_use]
pub(crate) struct Settings(Vec<(PathBuf, &'static str)>);

impl Settings {
    /// Returns the settings of the VXLAN interface, which must accept any source address because
    /// peers forward external clients.
    pub(crate) fn of_overlay(name: &str) -> Self {
        // The kernel uses the higher of the two values, so loose mode is the weakest available if
        // `all` is set.
        let check = if read(&conf(Family::V4).join("all/rp_filter")) == "0" { "0" } else { "2" };
        Self::of_device(
            name,
            &[("ipv4/conf", "rp_filter", check), ("ipv6/conf", "disable_ipv6", "0")],
        )
    }

    /// Returns the settings of the host end of a veth pair: proxy ARP without delay, and strict
    /// reverse path filtering unless the interface's own filters verify the source address.
    pub(crate) fn of_veth(name: &str, has_verified_source: bool) -> Self {
        // On a host with routing rules, the kernel skips the lookup only with `accept_local`.
        let (rp_filter, accept_local) = if has_verified_source { ("0", "1") } else { ("1", "0") };
        let specific = [
            ("ipv4/conf", "proxy_arp", "1"),
            ("ipv4/conf", "rp_filter", rp_filter),
            ("ipv4/conf", "accept_local", accept_local),
            ("ipv4/neigh", "proxy_delay", "0"),
        ];
        Self::of_device(name, &specific)
    }

    fn of_device(name: &str, specific: &[(&'static str, &'static str, &'static str)]) -> Self {
        let shared = [
            ("ipv4/conf", "send_redirects", "0"),
            ("ipv4/conf", "forwarding", "1"),
            // Never accept a container or a peer as the host's router.
            ("ipv6/conf", "accept_ra", "0"),
            ("ipv6/conf", "accept_redirects", "0"),
        ];
        let has_ipv6 = Path::new(IPV6).join(name).exists();
        let all =
            specific.iter().chain(&shared).filter(|setting| has_ipv6 || setting.0 != "ipv6/conf");
        Self(all.map(|(dir, key, value)| (device_path(dir, name, key), *value)).collect())
    }

    /// Writes all values.
    pub(crate) fn apply(&self) -> Result<(), NetworkError> {
        self.0.iter().try_for_each(|(path, value)| write(path, value))
    }

    /// Writes the values that differ, and returns their files. The interface may be gone.
    pub(crate) fn repair(self, current: &ReportedValues) -> Result<Vec<PathBuf>, NetworkError> {
        let mut repaired = Vec::new();
        for (path, value) in self.0.into_iter().filter(|(path, value)| current.get(path) != *value)
        {
            match write(&path, value) {
                Ok(()) => repaired.push(path),
                Err(error) if path.exists() => return Err(error),
                Err(_) => {}
            }
        }
        Ok(repaired)
    }
}
