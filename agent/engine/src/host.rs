//! Information about the host, read from the kernel and /etc.

pub mod memory_limits;
pub mod mount_units;
pub mod path_trace;
pub mod user;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Read;

use anyhow::Context;
use procfs_core::{FromBufRead, Meminfo};
pub(crate) use shoal_files::kernel_file::read_lossy;
use shoal_image::Platform;
use shoal_proto::v1::{GenericResource, NodeDescription, Resources};

/// Returns the hostname, or `localhost` if it is not set.
pub fn name() -> String {
    nix::unistd::gethostname()
        .ok()
        .and_then(|name| name.into_string().ok())
        .filter(|name| !name.is_empty())
        .unwrap_or_else(|| "localhost".to_owned())
}

/// Describes this node, including the operator's resources and labels. The caller fills in routes,
/// volumes and trusted root CAs.
pub(crate) fn describe(
    generic_resources: &[GenericResource],
    labels: &BTreeMap<String, String>,
    log_driver: &str,
) -> NodeDescription {
    NodeDescription {
        hostname: name(),
        platform: Some(platform().into()),
        resources: Some(Resources {
            nano_cpus: cpus() * 1_000_000_000,
            memory_bytes: host_memory().0 as i64,
            pids: 0,
        }),
        agent_version: env!("CARGO_PKG_VERSION").to_owned(),
        protocol: shoal_proto::PROTOCOL_VERSION,
        kernel_version: read_trimmed("/proc/sys/kernel/osrelease"),
        operating_system: operating_system(),
        host_routes: Vec::new(),
        trusted_roots: Vec::new(),
        generic_resources: generic_resources.to_vec(),
        volumes: Default::default(),
        volumes_outdated: false,
        metrics_port: 0,
        agent_ports: Vec::new(),
        wireguard: 0,
        labels: labels.clone(),
        log_driver: log_driver.to_owned(),
    }
}

/// Returns the host platform with the highest variant that the CPU supports.
pub(crate) fn platform() -> Platform {
    let host = Platform::host();
    let variant = variant(&host.architecture, &read_lossy("/proc/cpuinfo"));
    Platform { variant: variant.or(host.variant), ..host }
}

/// Describes the mismatch if this node's CPU cannot run images for `image`.
pub(crate) fn platform_mismatch(image: &Platform) -> Option<String> {
    let host = Platform::host();
    (*image != host && !platform().runs(image)).then(|| {
        format!("the image's platform ({image}) does not match the node's platform ({host})")
    })
}

/// CPU flags that each amd64 level adds to the previous one (x86-64 psABI, "Micro-Architecture
/// Levels").
const AMD64_LEVELS: [&[&str]; 3] = [
    &["cx16", "lahf_lm", "popcnt", "sse4_1", "sse4_2", "ssse3"],
    &["abm", "avx", "avx2", "bmi1", "bmi2", "f16c", "fma", "movbe", "xsave"],
    &["avx512bw", "avx512cd", "avx512dq", "avx512f", "avx512vl"],
];

/// Detects the CPU variant from /proc/cpuinfo. Returns `None` if it is the baseline or unknown.
fn variant(architecture: &str, cpuinfo: &str) -> Option<String> {
    let value = |name: &str| {
        let mut pairs = cpuinfo.lines().filter_map(|line| line.split_once(':'));
        pairs.find(|(key, _)| key.trim() == name).map(|(_, value)| value.trim())
    };
    let number = match architecture {
        "amd64" => {
            let flags: BTreeSet<&str> = value("flags")?.split_whitespace().collect();
            let has = |level: &&&[&str]| level.iter().all(|flag| flags.contains(flag));
            let levels = AMD64_LEVELS.iter().take_while(has).count();
            if levels == 0 {
                return None;
            }
            // The baseline is v1, so the first level is v2.
            (levels + 1).to_string()
        }
        "arm" => {
            // Early Raspberry Pis wrongly report architecture 7, but their model name is correct.
            let model = value("model name").and_then(|model| model.strip_prefix("ARMv"));
            let text = model.or_else(|| value("CPU architecture"))?;
            text.chars().take_while(char::is_ascii_digit).collect()
        }
        _ => return None,
    };
    (!number.is_empty()).then(|| format!("v{number}"))
}

fn read_trimmed(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default().trim().to_owned()
}

/// Returns the kernel's boot ID, which changes on every boot.
pub fn boot_id() -> String {
    read_trimmed("/proc/sys/kernel/random/boot_id")
}

/// Returns random bits from the kernel.
///
/// # Errors
///
/// Returns an error if /dev/urandom cannot be read.
pub fn random_bits() -> anyhow::Result<u128> {
    let mut bytes = [0; 16];
    fs::File::open("/dev/urandom")
        .and_then(|mut file| file.read_exact(&mut bytes))
        .context("cannot read /dev/urandom")?;
    Ok(u128::from_le_bytes(bytes))
}

pub(crate) fn cpus() -> i64 {
    std::thread::available_parallelism().map_or(1, |count| count.get() as i64)
}

/// Returns the host's total and available memory in bytes, or zeros if they cannot be read.
pub(crate) fn host_memory() -> (u64, u64) {
    parse_memory(&read_lossy("/proc/meminfo"))
}

fn parse_memory(meminfo: &str) -> (u64, u64) {
    // On arm64, no space follows `ShadowCallStack:` once its value has eight digits. `procfs-core`
    // would then reject the whole table.
    let spaced = meminfo.replace(':', ": ");
    let memory = Meminfo::from_buf_read(spaced.as_bytes());
    memory.map_or((0, 0), |memory| (memory.mem_total, memory.mem_available.unwrap_or(0)))
}

fn operating_system() -> String {
    let text = fs::read_to_string("/etc/os-release").unwrap_or_default();
    let name = text.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="));
    name.map_or_else(|| "Linux".to_owned(), |name| name.trim_matches('"').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_memory_although_a_value_touches_its_name() {
        // Of two lines with the same name, the later one counts.
        let meminfo = read_lossy("/proc/meminfo")
            + "MemTotal: 4 kB\nMemAvailable: 1 kB\nShadowCallStack:10373888 kB\n";
        assert_eq!(parse_memory(&meminfo), (4096, 1024));
    }

    #[test]
    fn detects_cpu_variant() {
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
