//! Builds OCI runtime specs with Docker's default mounts, devices and masked paths.

mod pci;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use oci_spec::OciSpecError;
use oci_spec::runtime::{
    BoxBuilder, Linux, LinuxBlockIo, LinuxBlockIoBuilder, LinuxBuilder, LinuxCpu, LinuxCpuBuilder,
    LinuxDevice, LinuxDeviceBuilder, LinuxDeviceCgroup, LinuxDeviceCgroupBuilder, LinuxDeviceType,
    LinuxMemory, LinuxMemoryBuilder, LinuxPidsBuilder, LinuxResources, LinuxResourcesBuilder,
    LinuxThrottleDeviceBuilder, LinuxWeightDeviceBuilder, Mount, MountBuilder, PosixRlimit,
    PosixRlimitBuilder, PosixRlimitType, Process, ProcessBuilder, RootBuilder, Spec, SpecBuilder,
};
use rustix::fs::{FileType, RawDir};
use shoal_files::{SafeDir, device};

/// Docker's masked paths, which would expose the host. [`masked`] adds host-specific paths.
const MASKED: [&str; 12] = [
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/proc/timer_list",
    "/proc/timer_stats",
    // Power consumption is a side channel for the host's computations (CVE-2020-8694).
    "/sys/devices/virtual/powercap",
    "/sys/firmware",
];
/// Paths masked in addition to Docker's list.
///
/// Page, slab and interrupt statistics let a process observe others and target kernel heap
/// exploits. Reading zram's `hot_add` creates a device. `/proc/fs` reveals files open on network
/// filesystems once their module is loaded.
const ALSO_MASKED: [&str; 12] = [
    "/proc/fs",
    "/proc/kpagecgroup",
    "/proc/kpagecount",
    "/proc/kpageflags",
    "/proc/pagetypeinfo",
    "/proc/slabinfo",
    "/proc/vmallocinfo",
    "/sys/class/zram-control",
    "/sys/kernel/irq",
    "/sys/kernel/mm/damon",
    "/sys/kernel/mm/page_idle",
    "/sys/kernel/slab",
];
/// Docker's read-only paths. [`read_only`] adds host-specific paths.
const READ_ONLY: [&str; 5] =
    ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];
const SHM_SIZE: u64 = 64 << 20;
/// The kernel's period for CPU quotas, in microseconds.
const CPU_PERIOD: u64 = 100_000;

/// Per-container inputs for building a runtime spec.
#[derive(Debug, Clone, Default)]
pub struct ContainerOptions {
    /// Command and arguments.
    pub args: Vec<String>,
    /// Environment variables as `NAME=value`.
    pub env: Vec<String>,
    /// Working directory, created if the image lacks it.
    pub cwd: PathBuf,
    /// Host name in the container.
    pub hostname: String,
    /// Volumes, bind mounts and other mounts, applied after the default mounts.
    pub mounts: Vec<Mount>,
    /// Whether the rootfs is read-only.
    pub read_only: bool,
    /// Whether to set `no_new_privs`, so that setuid binaries cannot gain privileges.
    pub no_new_privileges: bool,
    /// Kernel parameters. The caller must check that they belong to private namespaces.
    pub sysctls: BTreeMap<String, String>,
    /// Resource limits as `(name, soft, hard)`, with names such as "nofile".
    pub ulimits: Vec<(String, u64, u64)>,
    /// Size of /dev/shm in bytes. 0 means 64 MiB.
    pub shm_size: u64,
    /// Whether to omit the /dev/shm mount.
    pub no_shared_memory: bool,
    /// Memory limit in bytes. 0 means unlimited.
    pub memory_limit: i64,
    /// Memory soft limit in bytes. 0 means none.
    pub memory_reservation: i64,
    /// CPU limit in billionths of a CPU. 0 means unlimited.
    pub nano_cpus: i64,
    /// Maximum number of processes. 0 means unlimited.
    pub pids_limit: i64,
    /// Memory plus swap limit in bytes. 0 means twice the memory limit, and -1 means unlimited
    /// swap.
    pub memory_swap: i64,
    /// Relative CPU weight. 0 means 1024.
    pub cpu_shares: u64,
    /// CFS quota in microseconds per period. Ignored if `nano_cpus` is set.
    pub cpu_quota: i64,
    /// CFS period in microseconds. 0 means 100,000.
    pub cpu_period: u64,
    /// Allowed CPUs, such as `0-2,4`. Empty means all.
    pub cpuset_cpus: String,
    /// Allowed NUMA memory nodes. Empty means all.
    pub cpuset_mems: String,
    /// Block I/O limits.
    pub block_io: BlockIo,
    /// Whether to disable the OOM killer (cgroup v1 only).
    pub oom_kill_disable: bool,
    /// Memory swappiness from 0 to 100 (cgroup v1 only).
    pub memory_swappiness: Option<u32>,
    /// OOM score adjustment from -1000 to 1000.
    pub oom_score_adj: Option<i32>,
    /// Host devices to expose in addition to the default devices.
    pub devices: Vec<Device>,
    /// Additional device cgroup rules, such as `c 1:3 rwm`.
    pub device_rules: Vec<String>,
    /// Whether to allow all devices and disable masked and read-only paths.
    pub privileged: bool,
    /// Whether to disable masked and read-only paths.
    pub unconfined_paths: bool,
    /// Initial terminal size as `(columns, rows)`. 0 means unknown.
    pub console_size: (u32, u32),
    /// Domain name in the container.
    pub domainname: String,
    /// OCI annotations, available to hooks and other readers of the spec.
    pub annotations: BTreeMap<String, String>,
}

/// Block I/O weights and rate limits.
#[derive(Debug, Clone, Default)]
pub struct BlockIo {
    /// Relative weight from 10 to 1000. 0 means the kernel's default.
    pub weight: u16,
    /// Read limits in bytes per second.
    pub read_bytes: Vec<DeviceRate>,
    /// Write limits in bytes per second.
    pub write_bytes: Vec<DeviceRate>,
    /// Read limits in operations per second.
    pub read_operations: Vec<DeviceRate>,
    /// Write limits in operations per second.
    pub write_operations: Vec<DeviceRate>,
    /// Per-device weights.
    pub weights: Vec<DeviceRate>,
}

/// A rate limit or weight for one block device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceRate {
    /// Major and minor device numbers.
    pub device: (i64, i64),
    /// Bytes or operations per second, or a weight.
    pub rate: u64,
}

/// A host device exposed to a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Device {
    /// Path in the container.
    pub path: PathBuf,
    /// Whether it is a block device rather than a character device.
    pub block: bool,
    /// Major and minor device numbers.
    pub number: (i64, i64),
    /// File mode of the device node.
    pub mode: u32,
    /// UID and GID of the device node.
    pub owner: (u32, u32),
    /// Cgroup permissions: a combination of `r`, `w` and `m`.
    pub access: String,
}

/// An error from building a runtime spec.
#[derive(Debug, thiserror::Error)]
pub enum SpecError {
    /// A ulimit name is unknown.
    #[error("unknown resource limit {0:?}; use a name from setrlimit(2), such as nofile")]
    Ulimit(String),
    /// A device cgroup rule is malformed.
    #[error(
        "invalid device rule {0:?}: expected a type (a, b or c), MAJOR:MINOR (numbers or *) and \
         permissions from rwm, as in \"c 1:3 rwm\""
    )]
    DeviceRule(String),
    /// The `oci-spec` crate rejected the spec.
    #[error(transparent)]
    Oci(#[from] OciSpecError),
    /// The paths to protect could not be listed. A partial list would leave the host exposed.
    #[error("cannot list the paths to mask in the host's /proc and /sys: {0}")]
    MaskedPaths(#[source] io::Error),
}

/// Builds a container's runtime spec with Docker's defaults.
///
/// # Errors
///
/// Returns a [`SpecError`] if an option is invalid or the paths to mask cannot be listed.
pub fn build(options: ContainerOptions) -> Result<Spec, SpecError> {
    let process = process_spec(&options)?;
    let mounts = all_mounts(&options)?;
    let linux = linux_spec(&options)?;

    let root = RootBuilder::default().path("rootfs").readonly(options.read_only).build()?;
    let mut spec = SpecBuilder::default()
        .version("1.2.0")
        .process(process)
        .root(root)
        .mounts(mounts)
        .linux(linux)
        .build()?;

    let non_empty = |text: String| (!text.is_empty()).then_some(text);
    spec.set_hostname(non_empty(options.hostname));
    spec.set_domainname(non_empty(options.domainname));
    if !options.annotations.is_empty() {
        spec.set_annotations(Some(options.annotations.into_iter().collect()));
    }
    Ok(spec)
}

fn process_spec(options: &ContainerOptions) -> Result<Process, SpecError> {
    let limits: Vec<PosixRlimit> = options.ulimits.iter().map(ulimit).collect::<Result<_, _>>()?;
    let mut process = ProcessBuilder::default()
        .args(options.args.clone())
        .env(options.env.clone())
        .cwd(options.cwd.clone())
        .no_new_privileges(options.no_new_privileges)
        .rlimits(limits)
        .build()?;
    process.set_oom_score_adj(options.oom_score_adj);

    let (columns, rows) = options.console_size;
    if columns > 0 && rows > 0 {
        let size = BoxBuilder::default().width(columns).height(rows).build()?;
        process.set_console_size(Some(size));
    }
    Ok(process)
}

/// Returns the default mounts followed by the user's mounts.
fn all_mounts(options: &ContainerOptions) -> Result<Vec<Mount>, SpecError> {
    let shm = if options.shm_size == 0 { SHM_SIZE } else { options.shm_size };
    let mut mounts = default_mounts(shm, options.privileged)?;
    if options.no_shared_memory {
        mounts.retain(|default| !is_shared_memory(default));
    }
    // A user mount replaces the default mount at the same destination.
    mounts.retain(|default| {
        options.mounts.iter().all(|mount| mount.destination() != default.destination())
    });
    mounts.extend(options.mounts.iter().cloned());
    Ok(mounts)
}

fn linux_spec(options: &ContainerOptions) -> Result<Linux, SpecError> {
    let is_unconfined = options.privileged || options.unconfined_paths;
    let devices = options.devices.iter().map(device).collect::<Result<Vec<_>, _>>()?;
    let linux = LinuxBuilder::default()
        .masked_paths(if is_unconfined {
            Vec::new()
        } else {
            masked().map_err(SpecError::MaskedPaths)?
        })
        .readonly_paths(if is_unconfined {
            Vec::new()
        } else {
            read_only().map_err(SpecError::MaskedPaths)?
        })
        .sysctl(options.sysctls.clone().into_iter().collect::<HashMap<_, _>>())
        .devices(devices)
        .resources(resources(options)?)
        .build()?;
    Ok(linux)
}

/// Returns all paths to mask on this host. They include each CPU's thermal throttle counters, which
/// leak host activity as interrupt counts do (GHSA-6fw5-f8r9-fgfm).
fn masked() -> io::Result<Vec<String>> {
    let cpus = entries(Path::new("/sys/devices/system/cpu"))?.into_iter();
    let throttle_counters =
        cpus.map(|cpu| cpu.join("thermal_throttle")).filter(|path| path.exists());
    let throttle_counters = throttle_counters.filter_map(|path| path.to_str().map(str::to_owned));
    let fixed = MASKED.into_iter().chain(ALSO_MASKED).map(str::to_owned);
    Ok(fixed.chain(throttle_counters).chain(pci::resource_files()?).collect())
}

/// Lists a directory in sorted order. A missing directory yields no entries.
fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

/// Returns the paths to make read-only: every top-level procfs entry that does not belong to a
/// process.
///
/// These entries are global, so root in a container could change their owner and mode for the whole
/// host through a writable mount. AppArmor does not prevent this, because it matches paths and a
/// descriptor from another container has none.
fn read_only() -> io::Result<Vec<String>> {
    let mut paths = BTreeSet::from(READ_ONLY.map(str::to_owned));
    // PID entries come last and may number in the thousands, so stop at the first.
    let mut buffer = Vec::with_capacity(1 << 10);
    let procfs = SafeDir::from_path(Path::new("/proc"))?;
    let mut entries = RawDir::new(&procfs, buffer.spare_capacity_mut());

    while let Some(entry) = entries.next() {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy();
        if name.starts_with(|first: char| first.is_ascii_digit()) {
            break;
        }
        let path = format!("/proc/{name}");
        // Symlinks such as /proc/self and /proc/net lead into the directory of a process.
        let is_global = !name.starts_with('.') && entry.file_type() != FileType::Symlink;
        let is_masked = MASKED.iter().chain(&ALSO_MASKED).any(|masked| *masked == path);
        if is_global && !is_masked {
            paths.insert(path);
        }
    }
    Ok(paths.into_iter().collect())
}

fn device(device: &Device) -> Result<LinuxDevice, OciSpecError> {
    LinuxDeviceBuilder::default()
        .path(device.path.clone())
        .typ(if device.block { LinuxDeviceType::B } else { LinuxDeviceType::C })
        .major(device.number.0)
        .minor(device.number.1)
        .file_mode(device.mode)
        .uid(device.owner.0)
        .gid(device.owner.1)
        .build()
}

fn ulimit((name, soft, hard): &(String, u64, u64)) -> Result<PosixRlimit, SpecError> {
    Ok(PosixRlimitBuilder::default().typ(ulimit_type(name)?).soft(*soft).hard(*hard).build()?)
}

/// Returns the resource that a ulimit name such as `nofile` stands for.
///
/// # Errors
///
/// Returns an error if the name is unknown.
pub fn ulimit_type(name: &str) -> Result<PosixRlimitType, SpecError> {
    use PosixRlimitType as Kind;
    Ok(match name {
        "core" => Kind::RlimitCore,
        "cpu" => Kind::RlimitCpu,
        "data" => Kind::RlimitData,
        "fsize" => Kind::RlimitFsize,
        "locks" => Kind::RlimitLocks,
        "memlock" => Kind::RlimitMemlock,
        "msgqueue" => Kind::RlimitMsgqueue,
        "nice" => Kind::RlimitNice,
        "nofile" => Kind::RlimitNofile,
        "nproc" => Kind::RlimitNproc,
        "rss" => Kind::RlimitRss,
        "rtprio" => Kind::RlimitRtprio,
        "rttime" => Kind::RlimitRttime,
        "sigpending" => Kind::RlimitSigpending,
        "stack" => Kind::RlimitStack,
        _ => return Err(SpecError::Ulimit(name.to_owned())),
    })
}

/// Option for a read-only bind mount that leaves its submounts writable.
pub const NON_RECURSIVE_READ_ONLY: &str = "shoal.top-alone";
/// Prefix of the mount option that selects a subpath of the source.
pub(crate) const SUBPATH_PREFIX: &str = "shoal.part=";

/// Bind mount option that lets the mount's symlinks redirect nested mounts anywhere in the
/// container, as in Docker. A missing symlink target is created.
pub const TRUSTED_SYMLINKS: &str = "shoal.trusted-symlinks";
/// Bind mount option that skips the mount if its mount point cannot be opened or created.
pub const OPTIONAL: &str = "shoal.optional";
/// Option for a mount without permissions that stands in for unknown content in a rehearsal. With
/// [`OPTIONAL`], any failure to mount it is ignored.
pub const PLACEHOLDER: &str = "shoal.placeholder";
/// Option for a read-only bind mount of a device such as /dev/null. A running container gets a
/// writable copy of the device node instead.
pub const PRIVATE_DEVICE: &str = "shoal.private-device";
/// Prefix of the mount option that gives all files in the source an SELinux label.
pub const RELABEL_PREFIX: &str = "shoal.relabel=";

/// Adds an option to a mount.
pub fn add_option(mount: &mut Mount, option: &str) {
    let options = mount.options().iter().flatten().cloned().chain([option.to_owned()]).collect();
    mount.set_options(Some(options));
}

pub(crate) fn has_option(mount: &Mount, option: &str) -> bool {
    mount.options().iter().flatten().any(|given| given == option)
}

/// Bind mount option that forbids symlinks in the source path.
pub const PLAIN_SOURCE: &str = "shoal.plain-source";
/// Mount option, used with [`subpath_option`], that forbids all symlinks in the subpath.
pub const NO_SYMLINKS: &str = "shoal.no-links";

/// Returns the option that mounts only `path` within the source, or `None` if `path` is empty. The
/// subpath cannot escape the source.
#[must_use]
pub fn subpath_option(path: &str) -> Option<String> {
    (!path.is_empty()).then(|| format!("{SUBPATH_PREFIX}{path}"))
}

/// Prefix of the overlay option that lists the lower layers (overlayfs.rst).
pub(crate) const LAYERS: &str = "lowerdir=";
pub(crate) const UPPER: &str = "upperdir=";
pub(crate) const WORK: &str = "workdir=";

/// Creates a read-only mount of an image or a subpath of it. `layers` is ordered from top to
/// bottom.
///
/// # Errors
///
/// Does not fail in practice; see [`mount`].
pub fn image(
    name: &str,
    layers: &[PathBuf],
    subpath: &str,
    target: &Path,
) -> Result<Mount, OciSpecError> {
    overlay(name, layers, subpath, target, None)
}

/// Creates an overlay mount of `layers`. If `writes` gives upper and work directories, the mount is
/// writable, but its changes need not survive a host crash.
///
/// # Errors
///
/// Does not fail in practice; see [`mount`].
pub fn overlay(
    name: &str,
    layers: &[PathBuf],
    subpath: &str,
    target: &Path,
    writes: Option<(&Path, &Path)>,
) -> Result<Mount, OciSpecError> {
    let layers: Vec<String> = layers.iter().map(|layer| layer.display().to_string()).collect();
    let mut options = vec![format!("{LAYERS}{}", layers.join(":"))];
    match writes {
        None => options.push("ro".to_owned()),
        Some((upper, work)) => {
            options.push(format!("{UPPER}{}", upper.display()));
            options.push(format!("{WORK}{}", work.display()));
        }
    }
    options.extend(subpath_option(subpath));
    let options: Vec<&str> = options.iter().map(String::as_str).collect();
    mount("overlay", Path::new(name), target, &options)
}

/// Creates a mount of the given filesystem type.
///
/// # Errors
///
/// Does not fail in practice, because every field that the builder requires is set.
pub fn mount(
    kind: &str,
    source: &Path,
    target: &Path,
    options: &[&str],
) -> Result<Mount, OciSpecError> {
    MountBuilder::default()
        .typ(kind)
        .source(source)
        .destination(target)
        .options(options.iter().map(|&option| option.to_owned()).collect::<Vec<_>>())
        .build()
}

/// Source name of the default /dev/shm mount.
const SHARED_MEMORY: &str = "shm";

pub(crate) fn is_shared_memory(mount: &Mount) -> bool {
    mount.destination() == Path::new("/dev/shm")
        && mount.source().as_deref() == Some(Path::new(SHARED_MEMORY))
}

fn default_mounts(shm_size: u64, privileged: bool) -> Result<Vec<Mount>, OciSpecError> {
    let filesystem = |kind: &str, source: &str, target: &str, options: &[&str]| {
        mount(kind, Path::new(source), Path::new(target), options)
    };
    let shm = format!("size={shm_size}");
    let access = if privileged { "rw" } else { "ro" };

    Ok(vec![
        filesystem("proc", "proc", "/proc", &["nosuid", "noexec", "nodev"])?,
        filesystem(
            "tmpfs",
            "tmpfs",
            "/dev",
            &["nosuid", "strictatime", "mode=755", "size=65536k"],
        )?,
        filesystem(
            "devpts",
            "devpts",
            "/dev/pts",
            // Limit PTYs, because the whole host shares a few thousand (kernel.pty.max).
            &["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5", "max=512"],
        )?,
        filesystem(
            "tmpfs",
            SHARED_MEMORY,
            "/dev/shm",
            &["nosuid", "noexec", "nodev", "mode=1777", &shm],
        )?,
        filesystem("mqueue", "mqueue", "/dev/mqueue", &["nosuid", "noexec", "nodev"])?,
        filesystem("sysfs", "sysfs", "/sys", &["nosuid", "noexec", "nodev", access])?,
        filesystem("cgroup", "cgroup", "/sys/fs/cgroup", &[access, "nosuid", "noexec", "nodev"])?,
    ])
}

/// Builds the container's cgroup resource limits.
///
/// # Errors
///
/// Returns an error if a device rule is invalid.
pub fn resources(options: &ContainerOptions) -> Result<LinuxResources, SpecError> {
    let mut resources = LinuxResourcesBuilder::default()
        .devices(devices(options)?)
        .memory(memory_limits(options)?)
        .cpu(cpu_limits(options)?)
        .block_io(block_io(&options.block_io)?);
    if options.pids_limit != 0 {
        resources = resources.pids(LinuxPidsBuilder::default().limit(options.pids_limit).build()?);
    }
    Ok(resources.build()?)
}

fn memory_limits(options: &ContainerOptions) -> Result<LinuxMemory, OciSpecError> {
    let mut memory = LinuxMemoryBuilder::default();
    if options.memory_limit > 0 {
        let swap = match options.memory_swap {
            0 => options.memory_limit.saturating_mul(2),
            swap => swap,
        };
        memory = memory.limit(options.memory_limit).swap(swap);
    }

    if options.memory_reservation > 0 {
        memory = memory.reservation(options.memory_reservation);
    }
    if options.oom_kill_disable {
        memory = memory.disable_oom_killer(true);
    }
    if let Some(percent) = options.memory_swappiness {
        memory = memory.swappiness(u64::from(percent));
    }
    memory.build()
}

fn cpu_limits(options: &ContainerOptions) -> Result<LinuxCpu, OciSpecError> {
    let mut cpu = LinuxCpuBuilder::default();
    let period = if options.cpu_period == 0 { CPU_PERIOD } else { options.cpu_period };
    if options.nano_cpus > 0 {
        let quota = i128::from(options.nano_cpus) * i128::from(period) / 1_000_000_000;
        // The kernel rejects quotas below one millisecond.
        let quota = i64::try_from(quota).unwrap_or(i64::MAX).max(1000);
        cpu = cpu.period(period).quota(quota);
    } else if options.cpu_quota != 0 || options.cpu_period != 0 {
        // Keep a period without a quota, since a later update may set the quota.
        let quota = if options.cpu_quota == 0 { -1 } else { options.cpu_quota };
        cpu = cpu.period(period).quota(quota);
    }

    if options.cpu_shares > 0 {
        cpu = cpu.shares(options.cpu_shares);
    }
    if !options.cpuset_cpus.is_empty() {
        cpu = cpu.cpus(options.cpuset_cpus.clone());
    }
    if !options.cpuset_mems.is_empty() {
        cpu = cpu.mems(options.cpuset_mems.clone());
    }
    cpu.build()
}

fn block_io(limits: &BlockIo) -> Result<LinuxBlockIo, OciSpecError> {
    let rates = |rates: &[DeviceRate]| {
        let throttle = |rate: &DeviceRate| {
            LinuxThrottleDeviceBuilder::default()
                .major(rate.device.0)
                .minor(rate.device.1)
                .rate(rate.rate)
                .build()
        };
        rates.iter().map(throttle).collect::<Result<Vec<_>, _>>()
    };

    let weight = |rate: &DeviceRate| {
        let weight = u16::try_from(rate.rate).unwrap_or(u16::MAX);
        LinuxWeightDeviceBuilder::default()
            .major(rate.device.0)
            .minor(rate.device.1)
            .weight(weight)
            .build()
    };

    let mut built = LinuxBlockIoBuilder::default()
        .weight_device(limits.weights.iter().map(weight).collect::<Result<Vec<_>, _>>()?)
        .throttle_read_bps_device(rates(&limits.read_bytes)?)
        .throttle_write_bps_device(rates(&limits.write_bytes)?)
        .throttle_read_iops_device(rates(&limits.read_operations)?)
        .throttle_write_iops_device(rates(&limits.write_operations)?);
    if limits.weight > 0 {
        built = built.weight(limits.weight);
    }
    built.build()
}

/// Parses a device cgroup rule such as `c 1:3 rwm`.
fn parse_device_rule(text: &str) -> Result<LinuxDeviceCgroup, SpecError> {
    let invalid = || SpecError::DeviceRule(text.to_owned());
    let fields: Vec<&str> = text.split_whitespace().collect();
    let [kind, numbers, access] = fields[..] else { return Err(invalid()) };
    let kind = match kind {
        "a" => LinuxDeviceType::A,
        "b" => LinuxDeviceType::B,
        "c" => LinuxDeviceType::C,
        _ => return Err(invalid()),
    };

    let number = |text: &str| match text {
        "*" => Ok(None),
        text => text.parse::<u32>().map(|number| Some(i64::from(number))).map_err(|_| invalid()),
    };
    let (major, minor) = numbers.split_once(':').ok_or_else(invalid)?;
    if access.is_empty() || access.chars().any(|c| !"rwm".contains(c)) {
        return Err(invalid());
    }
    Ok(device_rule(true, kind, number(major)?, number(minor)?, &with_mknod(access))?)
}

/// Adds the `m` (mknod) permission, because most users of a device rule create the nodes
/// themselves.
fn with_mknod(access: &str) -> String {
    access.replace('m', "") + "m"
}

fn device_rule(
    allow: bool,
    kind: LinuxDeviceType,
    major: Option<i64>,
    minor: Option<i64>,
    access: &str,
) -> Result<LinuxDeviceCgroup, OciSpecError> {
    let mut rule = LinuxDeviceCgroupBuilder::default().allow(allow).typ(kind).access(access);
    if let Some(major) = major {
        rule = rule.major(major);
    }
    if let Some(minor) = minor {
        rule = rule.minor(minor);
    }
    rule.build()
}

/// Builds the device allowlist. Unlike Docker, it allows `mknod` only for devices that the
/// container may open, because a local user with access to the container's files is not subject to
/// these rules.
fn devices(options: &ContainerOptions) -> Result<Vec<LinuxDeviceCgroup>, SpecError> {
    if options.privileged {
        return Ok(vec![device_rule(true, LinuxDeviceType::A, None, None, "rwm")?]);
    }

    // Deny everything first. Each later rule allows something.
    let character = LinuxDeviceType::C;
    let mut rules = vec![device_rule(false, LinuxDeviceType::A, None, None, "rwm")?];
    // Allow creating the placeholder that replaces devices in images. Overlayfs recreates the node
    // on copy-up after `chown` or `chmod`.
    let placeholder_major = Some(device::UNNAMED_MAJOR.into());
    for kind in [character, LinuxDeviceType::B] {
        rules.push(device_rule(true, kind, placeholder_major, None, "m")?);
    }

    for (major, minor) in device::HARMLESS {
        rules.push(device_rule(true, character, Some(major.into()), Some(minor.into()), "rwm")?);
    }
    rules.push(device_rule(true, character, Some(device::PTS_MAJOR.into()), None, "rwm")?);

    for device in &options.devices {
        let kind = if device.block { LinuxDeviceType::B } else { character };
        let (major, minor) = device.number;
        rules.push(device_rule(true, kind, Some(major), Some(minor), &with_mknod(&device.access))?);
    }
    for text in &options.device_rules {
        rules.push(parse_device_rule(text)?);
    }
    Ok(rules)
}
