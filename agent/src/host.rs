//! What the host is, read from the kernel and /etc.

pub(crate) mod data_version;
pub(crate) mod dir_lock;
pub(crate) mod dir_permissions;
pub(crate) mod identity;
pub(crate) mod logging;
pub(crate) mod opaque_arc;
pub(crate) mod private_dirs;
pub(crate) mod systemd;
pub(crate) mod user;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::path::Path;

use shoal_image::Platform;
use shoal_proto::v1::{GenericResource, NodeDescription, Resources};

/// The host's name, as `hostname` prints it.
pub(crate) fn name() -> String {
    nix::unistd::gethostname()
        .ok()
        .and_then(|name| name.into_string().ok())
        .filter(|name| !name.is_empty())
        .unwrap_or_else(|| "localhost".to_owned())
}

/// Everything but the routes, which the network knows, the volumes and the roots. What only people
/// can know comes in.
pub(crate) fn describe(
    generic_resources: &[GenericResource],
    labels: &BTreeMap<String, String>,
) -> NodeDescription {
    NodeDescription {
        hostname: name(),
        platform: Some(platform().into()),
        resources: Some(Resources {
            nano_cpus: cpus() * 1_000_000_000,
            memory_bytes: memory(),
            pids: 0,
        }),
        agent_version: env!("CARGO_PKG_VERSION").to_owned(),
        kernel_version: line("/proc/sys/kernel/osrelease"),
        operating_system: operating_system(),
        host_routes: Vec::new(),
        trusted_roots: Vec::new(),
        generic_resources: generic_resources.to_vec(),
        volumes: Vec::new(),
        labels: labels.clone(),
    }
}

/// With the variant up to which the processor runs images.
pub(crate) fn platform() -> Platform {
    let own = Platform::host();
    let variant = variant(&own.architecture, &text("/proc/cpuinfo"));
    Platform { variant: variant.or(own.variant), ..own }
}

/// Flags that each level of amd64 has beyond the one before (x86-64 psABI, "Micro-Architecture Levels").
const LEVELS: [&[&str]; 3] = [
    &["cx16", "lahf_lm", "popcnt", "sse4_1", "sse4_2", "ssse3"],
    &["abm", "avx", "avx2", "bmi1", "bmi2", "f16c", "fma", "movbe", "xsave"],
    &["avx512bw", "avx512cd", "avx512dq", "avx512f", "avx512vl"],
];

/// None where it is the usual one, or nobody says.
fn variant(architecture: &str, cpuinfo: &str) -> Option<String> {
    let value = |name: &str| {
        let mut pairs = cpuinfo.lines().filter_map(|line| line.split_once(':'));
        pairs.find(|(key, _)| key.trim() == name).map(|(_, value)| value.trim())
    };
    let number = match architecture {
        "amd64" => {
            let flags: BTreeSet<&str> = value("flags")?.split_whitespace().collect();
            let has = |level: &&&[&str]| level.iter().all(|flag| flags.contains(flag));
            let levels = LEVELS.iter().take_while(has).count();
            (levels > 0).then(|| (levels + 1).to_string())?
        }
        "arm" => {
            // The first Raspberry Pis call their architecture 7, and tell the truth in the model's name.
            let model = value("model name").and_then(|model| model.strip_prefix("ARMv"));
            let text = model.or_else(|| value("CPU architecture"))?;
            text.chars().take_while(char::is_ascii_digit).collect()
        }
        _ => return None,
    };
    (!number.is_empty()).then(|| format!("v{number}"))
}

/// A file of the host's that people write: a comment may be in any encoding. Empty when it can't be read.
pub(crate) fn text(path: impl AsRef<Path>) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

fn line(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default().trim().to_owned()
}

/// What the kernel has one count of for the machine or for root, with defaults for a machine without containers:
/// slots for asynchronous I/O, which databases ask for, instances of inotify, and watches of epoll, without which the
/// agent and the proxy serve nobody. What they take of memory is
/// counted for the container.
const COUNTS: [(&str, u64); 3] = [
    ("/proc/sys/fs/aio-max-nr", 1 << 20),
    ("/proc/sys/fs/inotify/max_user_instances", 8192),
    ("/proc/sys/fs/epoll/max_user_watches", 1 << 30),
];

/// Raises those that are lower.
pub(crate) fn make_room() {
    for (path, least) in COUNTS {
        let now = fs::read_to_string(path).ok().and_then(|text| text.trim().parse().ok());
        if now.is_some_and(|now: u64| now < least)
            && let Err(error) = fs::write(path, least.to_string())
        {
            tracing::warn!(path, %error, "can't raise it to {least}; containers may use it up for each other");
        }
    }
}

/// Of the kernel that runs: another one each time.
pub(crate) fn boot_id() -> String {
    line("/proc/sys/kernel/random/boot_id")
}

fn cpus() -> i64 {
    std::thread::available_parallelism().map_or(1, |count| count.get() as i64)
}

/// `MemTotal:  24658192 kB`
fn memory() -> i64 {
    let text = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let kilobytes = total.and_then(|total| total.split_whitespace().next()?.parse::<i64>().ok());
    kilobytes.unwrap_or(0) * 1024
}

fn operating_system() -> String {
    let text = fs::read_to_string("/etc/os-release").unwrap_or_default();
    let name = text.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="));
    name.map_or_else(|| "Linux".to_owned(), |name| name.trim_matches('"').to_owned())
}

/// The address that packets to other hosts leave from. Nothing is sent: connecting a datagram
/// socket only looks the route up (192.0.2.1 is reserved for examples, RFC 5737).
pub(crate) fn outward_address() -> IpAddr {
    let route = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).and_then(|socket| {
        socket.connect((Ipv4Addr::new(192, 0, 2, 1), 9))?;
        socket.local_addr()
    });
    route.map_or(IpAddr::V4(Ipv4Addr::LOCALHOST), |address| address.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_processor_tells_its_variant() {
        let second = "flags\t\t: fpu cx16 lahf_lm popcnt sse4_1 sse4_2 ssse3 avx2\n";
        let third = second.replace("fpu", "abm avx bmi1 bmi2 f16c fma movbe xsave");
        for (architecture, cpuinfo, expected) in [
            ("amd64", "processor\t: 0\nflags\t\t: fpu sse2\n", None),
            ("amd64", second, Some("v2")),
            ("amd64", third.as_str(), Some("v3")),
            ("arm", "model name\t: ARMv6-compatible\nCPU architecture: 7\n", Some("v6")),
            ("arm", "CPU architecture: 8\n", Some("v8")),
            ("arm", "", None),
            ("arm64", "CPU architecture: 8\n", None),
        ] {
            assert_eq!(variant(architecture, cpuinfo).as_deref(), expected, "{cpuinfo}");
        }
    }
}
