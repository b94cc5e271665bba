//! Kernel parameters of the host's network that containers need.

use std::fs;
use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use crate::error::NetworkError;
use crate::model::firewall::Family;

/// From the first on the kernel cleans up, and above the last it takes no more (arp(7)).
const NEIGHBOURS: [(&str, u32); 3] =
    [("gc_thresh3", 1 << 18), ("gc_thresh2", 1 << 15), ("gc_thresh1", 1 << 12)];

fn write(path: &Path, value: &str) -> Result<(), NetworkError> {
    crate::kernel::rtnl::call(|| fs::write(path, value)).map_err(NetworkError::io(path))
}

/// A parameter of an interface in the network of the calling thread: `net.ipv4.conf.IFNAME.log_martians`.
/// All others may be the host's.
pub(crate) fn set_in_network(name: &str, device: &str, value: &str) -> Result<(), NetworkError> {
    let is_of_device = name.starts_with("net.") && name.contains(".IFNAME.") && !name.contains('/');
    if !is_of_device {
        let source = io::Error::new(io::ErrorKind::InvalidInput, "it is not of an interface");
        return Err(NetworkError::Io { path: PathBuf::from(name), source });
    }
    let parts = name.split('.').map(|part| if part == "IFNAME" { device } else { part });
    write(&Path::new("/proc/sys").join(parts.collect::<PathBuf>()), value)
}

/// Where the parameters of a family's devices are.
fn conf(family: Family) -> &'static Path {
    Path::new(match family {
        Family::V4 => "/proc/sys/net/ipv4/conf",
        Family::V6 => IPV6,
    })
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_default().trim().to_owned()
}

/// Those that the kernel gives no program by chance, since a service is to have them.
pub(crate) fn reserved_ports() -> Vec<RangeInclusive<u16>> {
    let range = |text: &str| {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        Some(first.parse().ok()?..=last.parse().ok()?)
    };
    let all = read(Path::new("/proc/sys/net/ipv4/ip_local_reserved_ports"));
    all.split(',').filter_map(range).collect()
}

/// The lowest port that the kernel gives to the connections of the host's programs, of IPv6 too.
pub(crate) fn first_local_port() -> Option<u16> {
    read(Path::new("/proc/sys/net/ipv4/ip_local_port_range"))
        .split_whitespace()
        .next()?
        .parse()
        .ok()
}

/// Turns routing on; whether it was off. What was before is kept in the state folder, for [`closed`] and
/// [`restore_forwarding`]. A host that routes IPv6 takes no router's advertisements, unless it is told to: one that
/// lives by them would lose its own way out.
pub(crate) fn enable_forwarding(state: &Path, family: Family) -> Result<bool, NetworkError> {
    let conf = conf(family);
    let all = conf.join("all/forwarding");
    if read(&all) == "1" {
        return Ok(false);
    }
    let devices = fs::read_dir(conf).map_err(NetworkError::io(conf))?;
    let devices: Vec<PathBuf> = devices.filter_map(|device| Some(device.ok()?.path())).collect();
    let advertised = devices.iter().map(|device| device.join("accept_ra"));
    let advertised: Vec<PathBuf> = advertised.filter(|path| read(path) == "1").collect();
    let kept = kept(state, family);
    if !kept.exists() {
        let own =
            devices.iter().map(|device| device.join("forwarding")).filter(|path| *path != all);
        let own: Vec<PathBuf> = own.collect();
        let line = |path: &PathBuf| format!("{} {}\n", read(path), path.display());
        // The last is set back first: it changes all others.
        let before: String = advertised.iter().chain(&own).chain([&all]).map(line).collect();
        write(&kept, &before)?;
    }
    // First, so that none is lost.
    for path in advertised {
        write(&path, "2")?;
    }
    write(&all, "1")?;
    Ok(true)
}

/// Devices that forwarded nothing before [`enable_forwarding`] turned it on; those that came later are of somebody
/// who may need it.
pub(crate) fn closed(state: &Path, family: Family) -> Vec<String> {
    let before = fs::read_to_string(kept(state, family)).unwrap_or_default();
    let closed = before.lines().filter_map(|line| {
        let device = line.strip_prefix("0 ")?.strip_suffix("/forwarding")?.rsplit('/').next()?;
        // What a firewall could take for something else than a name.
        let is_plain = device.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b));
        (is_plain && !["all", "default", "lo"].contains(&device)).then(|| device.to_owned())
    });
    let mut closed: Vec<String> = closed.collect();
    closed.sort();
    closed
}

/// The kernel's table of neighbours is one for all networks of the host, and without room in it nobody gets a new
/// one. Its default of 1,024 is less than one container can use up. Never lowered: others may have raised it.
pub(crate) fn make_room_for_neighbours() -> Result<(), NetworkError> {
    for family in ["ipv4", "ipv6"] {
        let folder = Path::new("/proc/sys/net").join(family).join("neigh/default");
        // The highest first: above it the others have no sense.
        for (name, least) in NEIGHBOURS {
            let path = folder.join(name);
            let now = fs::read_to_string(&path).ok().and_then(|text| text.trim().parse().ok());
            if now.is_some_and(|now: u32| now < least) {
                write(&path, &least.to_string())?;
            }
        }
    }
    Ok(())
}

/// Sets routing back to what it was before this engine turned it on.
pub(crate) fn restore_forwarding(state: &Path) -> Result<(), NetworkError> {
    restore(&kept(state, Family::V6)).and(restore(&kept(state, Family::V4)))
}

fn kept(state: &Path, family: Family) -> PathBuf {
    state.join(match family {
        Family::V4 => "ipv4.before",
        Family::V6 => "ipv6.before",
    })
}

fn restore(kept: &Path) -> Result<(), NetworkError> {
    let before = match fs::read_to_string(kept) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        read => read.map_err(NetworkError::io(kept))?,
    };
    for (value, path) in before.lines().rev().filter_map(|line| line.split_once(' ')) {
        // A device may have gone.
        if Path::new(path).exists() {
            write(Path::new(path), value)?;
        }
    }
    fs::remove_file(kept).map_err(NetworkError::io(kept))
}

const IPV6: &str = "/proc/sys/net/ipv6/conf";

/// Whether the kernel has IPv6.
pub(crate) fn has_ipv6() -> bool {
    Path::new(IPV6).exists()
}

/// A device may have IPv6 addresses, whatever the host's default is.
pub(crate) fn enable_ipv6(device: &str) -> Result<(), NetworkError> {
    let conf = Path::new(IPV6);
    if !has_ipv6() {
        return Err(NetworkError::NoIpv6);
    }
    write(&conf.join(device).join("disable_ipv6"), "0")
}

/// The VXLAN device: what comes by it may be from anywhere, when it came in by another node.
pub(crate) fn set_up_overlay(name: &str) -> Result<(), NetworkError> {
    let conf = Path::new("/proc/sys/net/ipv4/conf");
    let all = fs::read_to_string(conf.join("all/rp_filter")).unwrap_or_default();
    // The stricter of the two counts: where all devices check, this one checks loosely.
    let check = if all.trim() == "0" { "0" } else { "2" };
    for (key, value) in [("rp_filter", check), ("send_redirects", "0"), ("forwarding", "1")] {
        write(&conf.join(name).join(key), value)?;
    }
    let six = Path::new(IPV6).join(name);
    if !six.exists() {
        return Ok(());
    }
    let no = [("disable_ipv6", "0"), ("accept_ra", "0"), ("accept_redirects", "0")];
    no.iter().try_for_each(|(key, value)| write(&six.join(key), value))
}

/// The host side of a veth: answers ARP for all that it has a route to, at once; takes packets
/// only from the address that is routed to it; never tells a container of a shorter way.
pub(crate) fn set_up_veth(name: &str) -> Result<(), NetworkError> {
    let conf = Path::new("/proc/sys/net/ipv4/conf").join(name);
    for (key, value) in
        [("proxy_arp", "1"), ("rp_filter", "1"), ("send_redirects", "0"), ("forwarding", "1")]
    {
        write(&conf.join(key), value)?;
    }
    write(&Path::new("/proc/sys/net/ipv4/neigh").join(name).join("proxy_delay"), "0")?;
    // No container is the host's router.
    let six = Path::new(IPV6).join(name);
    if !six.exists() {
        return Ok(());
    }
    ["accept_ra", "accept_redirects"].iter().try_for_each(|key| write(&six.join(key), "0"))
}
