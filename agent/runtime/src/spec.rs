//! OCI runtime specs with the defaults that Docker users know: mounts, devices, hidden paths.

mod pci;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use oci_spec::OciSpecError;
use oci_spec::runtime::{
    BoxBuilder, LinuxBlockIo, LinuxBlockIoBuilder, LinuxBuilder, LinuxCpuBuilder, LinuxDevice,
    LinuxDeviceBuilder, LinuxDeviceCgroup, LinuxDeviceCgroupBuilder, LinuxDeviceType,
    LinuxMemoryBuilder, LinuxPidsBuilder, LinuxResources, LinuxResourcesBuilder,
    LinuxThrottleDeviceBuilder, LinuxWeightDeviceBuilder, Mount, MountBuilder, PosixRlimit,
    PosixRlimitBuilder, PosixRlimitType, ProcessBuilder, RootBuilder, Spec, SpecBuilder,
};
use rustix::fs::{FileType, RawDir};
use shoal_files::{Folder, device};

/// Hidden: what would tell of or reach into the host (Docker's list; see [`masked`] for the rest of
/// it).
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
    // How much power the host draws tells what it computes (CVE-2020-8694).
    "/sys/devices/virtual/powercap",
    "/sys/firmware",
];
/// Hidden too: what tells root of the host's memory, page by page and object by object, and the interrupts' counts in
/// their other place. By those a process follows what others do, and aims at the kernel's heap. And what acts when it is read:
/// `hot_add` of zram makes a device. And what names the files that others have open on servers, from whenever a module is loaded.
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
/// Write-protected on every host (Docker's list; see [`read_only`] for the rest of it).
const READ_ONLY: [&str; 5] =
    ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];
const SHM_SIZE: u64 = 64 << 20;
/// The kernel's period for CPU quotas, in microseconds.
const CPU_PERIOD: u64 = 100_000;

/// What differs from one container to the next.
#[derive(Debug, Clone, Default)]
pub struct ContainerOptions {
    /// Command and arguments.
    pub args: Vec<String>,
    /// `NAME=value`.
    pub env: Vec<String>,
    /// Working directory; made when the image lacks it.
    pub cwd: PathBuf,
    /// Host name in the container.
    pub hostname: String,
    /// Volumes, binds and the like, after the default mounts.
    pub mounts: Vec<Mount>,
    /// No writes to the root.
    pub read_only: bool,
    /// Set-uid programs gain nothing.
    pub no_new_privileges: bool,
    /// Kernel parameters of the container's namespaces.
    pub sysctls: BTreeMap<String, String>,
    /// `(name, soft, hard)`, as in `ulimit`: "nofile".
    pub ulimits: Vec<(String, u64, u64)>,
    /// Bytes of /dev/shm; 0: 64 MiB.
    pub shm_size: u64,
    /// There is no /dev/shm.
    pub no_shared_memory: bool,
    /// Bytes of memory, swap included; 0: no limit.
    pub memory_limit: i64,
    /// Bytes of memory that are kept for it when memory is short; 0: none.
    pub memory_reservation: i64,
    /// Billionths of a CPU; 0: no limit.
    pub nano_cpus: i64,
    /// Processes; 0: no limit.
    pub pids_limit: i64,
    /// Bytes of memory and swap together; 0: twice the memory, -1: no limit of swap.
    pub memory_swap: i64,
    /// The weight of its CPU time; 0: 1024.
    pub cpu_shares: u64,
    /// Microseconds of CPU time in a period; 0: by `nano_cpus`.
    pub cpu_quota: i64,
    /// Microseconds of a period; 0: 100,000.
    pub cpu_period: u64,
    /// CPUs that it may run on: `0-2,4`; empty: all.
    pub cpuset_cpus: String,
    /// Memory nodes that it may use; empty: all.
    pub cpuset_mems: String,
    /// Limits of its block devices.
    pub block_io: BlockIo,
    /// It waits for memory instead of being killed (cgroup v1 alone).
    pub oom_kill_disable: bool,
    /// How gladly its memory is swapped out, from 0 to 100 (cgroup v1 alone).
    pub memory_swappiness: Option<u32>,
    /// How gladly the kernel kills it for want of memory, from -1000 to 1000.
    pub oom_score_adj: Option<i32>,
    /// Devices of the host's to have, besides the harmless ones.
    pub devices: Vec<Device>,
    /// Further rules on which devices it may make and open, as `c 1:3 rwm`.
    pub device_rules: Vec<String>,
    /// All devices, and nothing hidden or write-protected.
    pub privileged: bool,
    /// Nothing hidden or write-protected.
    pub unconfined_paths: bool,
    /// Columns and rows of its terminal at its start; 0: unknown.
    pub console_size: (u32, u32),
    /// Domain name in the container.
    pub domainname: String,
    /// For hooks, and for those who read the spec.
    pub annotations: BTreeMap<String, String>,
}

/// Limits of block devices.
#[derive(Debug, Clone, Default)]
pub struct BlockIo {
    /// 10 to 1000; 0: the kernel's default.
    pub weight: u16,
    /// Bytes a second.
    pub read_bytes: Vec<DeviceRate>,
    /// Bytes a second.
    pub write_bytes: Vec<DeviceRate>,
    /// Operations a second.
    pub read_operations: Vec<DeviceRate>,
    /// Operations a second.
    pub write_operations: Vec<DeviceRate>,
    /// Weights of single devices.
    pub weights: Vec<DeviceRate>,
}

/// How much a second a container may do with a block device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceRate {
    /// The device's numbers.
    pub device: (i64, i64),
    /// So many a second.
    pub rate: u64,
}

/// A device of the host's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Device {
    /// Its place in the container.
    pub path: PathBuf,
    /// A block device, not a character device.
    pub block: bool,
    /// Its numbers.
    pub number: (i64, i64),
    /// Rights of its file.
    pub mode: u32,
    /// Its file's owner and group.
    pub owner: (u32, u32),
    /// Of "rwm".
    pub access: String,
}

/// Why a spec can't be made.
#[derive(Debug, thiserror::Error)]
pub enum SpecError {
    /// A limit that the kernel does not have.
    #[error("{0:?} is no resource limit; use the names of setrlimit(2) such as nofile")]
    Ulimit(String),
    /// A device rule of another form.
    #[error(
        "{0:?} is no device rule; write it as \"c 1:3 rwm\": a, b or c, numbers or *, and of rwm"
    )]
    DeviceRule(String),
    /// A parameter that is the host's, not the container's.
    #[error(
        "sysctl {0} is not of the container's own namespaces; \
         only net.*, kernel.shm*, kernel.msg*, kernel.sem and fs.mqueue.* can be set"
    )]
    Sysctl(String),
    /// The library refused.
    #[error(transparent)]
    Oci(#[from] OciSpecError),
    /// A shorter list would leave some of it open.
    #[error("can't list what is to be covered of the host's /proc and /sys: {0}")]
    Covers(#[source] io::Error),
}

/// The spec of a container with Docker's defaults.
///
/// # Errors
/// See [`SpecError`].
pub fn build(options: ContainerOptions) -> Result<Spec, SpecError> {
    for name in options.sysctls.keys() {
        if !is_namespaced(name) {
            return Err(SpecError::Sysctl(name.clone()));
        }
    }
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
    let shm = if options.shm_size == 0 { SHM_SIZE } else { options.shm_size };
    let mut mounts = default_mounts(shm, options.privileged)?;
    mounts.retain(|own| !(options.no_shared_memory && is_shared_memory(own)));
    // One of the user's at the same place takes the place of ours.
    mounts
        .retain(|own| options.mounts.iter().all(|mount| mount.destination() != own.destination()));
    mounts.extend(options.mounts.iter().cloned());
    let open = options.privileged || options.unconfined_paths;
    let devices = options.devices.iter().map(device).collect::<Result<Vec<_>, _>>()?;
    let linux = LinuxBuilder::default()
        .masked_paths(if open { Vec::new() } else { masked().map_err(SpecError::Covers)? })
        .readonly_paths(if open { Vec::new() } else { read_only().map_err(SpecError::Covers)? })
        .sysctl(options.sysctls.clone().into_iter().collect::<HashMap<_, _>>())
        .devices(devices)
        .resources(resources(&options)?)
        .build()?;
    let root = RootBuilder::default().path("rootfs").readonly(options.read_only).build()?;
    let mut spec = SpecBuilder::default()
        .version("1.2.0")
        .process(process)
        .root(root)
        .mounts(mounts)
        .linux(linux)
        .build()?;
    let some = |text: String| (!text.is_empty()).then_some(text);
    spec.set_hostname(some(options.hostname));
    spec.set_domainname(some(options.domainname));
    if !options.annotations.is_empty() {
        spec.set_annotations(Some(options.annotations.into_iter().collect()));
    }
    Ok(spec)
}

/// What is hidden on this host. Of each CPU that counts how often it was too hot, the counts: they
/// tell what the others on the host do, as the interrupts' do (GHSA-6fw5-f8r9-fgfm).
fn masked() -> io::Result<Vec<String>> {
    let cpus = entries(Path::new("/sys/devices/system/cpu"))?.into_iter();
    let counts = cpus.map(|cpu| cpu.join("thermal_throttle")).filter(|path| path.exists());
    let counts = counts.filter_map(|path| path.to_str().map(str::to_owned));
    let all = MASKED.into_iter().chain(ALSO_MASKED).map(str::to_owned);
    Ok(all.chain(counts).chain(pci::insides()?).collect())
}

/// What is in a folder, in order; nothing where this host has no such folder.
fn entries(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

/// What is write-protected on this host: all of procfs that is no process's. The kernel has each of those files once,
/// for everybody, and whoever is root in a container could change its owner and rights through a mount that he may
/// write to. AppArmor is no help: it goes by paths, which a descriptor from another container does not have.
fn read_only() -> io::Result<Vec<String>> {
    let mut paths = BTreeSet::from(READ_ONLY.map(str::to_owned));
    // Processes come last, and are not asked for: that may be thousands.
    let mut buffer = Vec::with_capacity(1 << 10);
    let procfs = Folder::at(Path::new("/proc"))?;
    let mut entries = RawDir::new(&procfs, buffer.spare_capacity_mut());
    while let Some(entry) = entries.next() {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy();
        if name.starts_with(|first: char| first.is_ascii_digit()) {
            break;
        }
        let path = format!("/proc/{name}");
        let is_own = !name.starts_with('.') && entry.file_type() != FileType::Symlink;
        if is_own && !MASKED.iter().chain(&ALSO_MASKED).any(|hidden| *hidden == path) {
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

fn is_namespaced(name: &str) -> bool {
    name.starts_with("net.")
        || name.starts_with("kernel.shm")
        || name.starts_with("kernel.msg")
        || name == "kernel.sem"
        || name.starts_with("fs.mqueue.")
}

fn ulimit((name, soft, hard): &(String, u64, u64)) -> Result<PosixRlimit, SpecError> {
    use PosixRlimitType as Kind;
    let kind = match name.as_str() {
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
        _ => return Err(SpecError::Ulimit(name.clone())),
    };
    Ok(PosixRlimitBuilder::default().typ(kind).soft(*soft).hard(*hard).build()?)
}

/// An option of a read-only bind mount: what is mounted below it stays writable.
pub const TOP_ALONE: &str = "shoal.top-alone";
/// How the option begins that says which part of a bind mount's source is meant.
pub(crate) const PART: &str = "shoal.part=";

/// An option of a bind mount: there is no link on the way to its source.
pub const PLAIN_SOURCE: &str = "shoal.plain-source";
/// An option beside [`part`]: there is no link on the way to it at all.
pub const NO_LINKS: &str = "shoal.no-links";

/// The option of a bind mount that is of a part of its source: nothing on the way there leads out of it.
/// None for all of it.
#[must_use]
pub fn part(path: &str) -> Option<String> {
    (!path.is_empty()).then(|| format!("{PART}{path}"))
}

/// How an overlay's option begins that has its layers (overlayfs.rst).
pub(crate) const LAYERS: &str = "lowerdir=";
pub(crate) const UPPER: &str = "upperdir=";
pub(crate) const WORK: &str = "workdir=";

/// A mount of an image's files, or of a part of them; its layers are named from the top.
///
/// # Errors
/// Never, as [`mount`].
pub fn image(
    name: &str,
    layers: &[PathBuf],
    subpath: &str,
    target: &Path,
) -> Result<Mount, OciSpecError> {
    layers_with(name, layers, subpath, target, None)
}

/// The same with what is written to it, which nobody needs after the host's end: in a folder, with another for the
/// kernel's work beside it.
///
/// # Errors
/// Never, as [`mount`].
pub fn layers_with(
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
    options.extend(part(subpath));
    let options: Vec<&str> = options.iter().map(String::as_str).collect();
    mount("overlay", Path::new(name), target, &options)
}

/// A mount of any kind.
///
/// # Errors
/// Never, as all fields are given; the library's builder can't say so.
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

/// What names the mount of shared memory that every container has unless it asks for another.
const SHARED_MEMORY: &str = "shm";

pub(crate) fn is_shared_memory(mount: &Mount) -> bool {
    mount.destination() == Path::new("/dev/shm")
        && mount.source().as_deref() == Some(Path::new(SHARED_MEMORY))
}

fn default_mounts(shm_size: u64, privileged: bool) -> Result<Vec<Mount>, OciSpecError> {
    let one = |kind: &str, source: &str, target: &str, options: &[&str]| {
        mount(kind, Path::new(source), Path::new(target), options)
    };
    let shm = format!("size={shm_size}");
    let access = if privileged { "rw" } else { "ro" };
    Ok(vec![
        one("proc", "proc", "/proc", &["nosuid", "noexec", "nodev"])?,
        one("tmpfs", "tmpfs", "/dev", &["nosuid", "strictatime", "mode=755", "size=65536k"])?,
        one(
            "devpts",
            "devpts",
            "/dev/pts",
            // The host has some thousands for all (kernel.pty.max).
            &["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5", "max=512"],
        )?,
        one("tmpfs", SHARED_MEMORY, "/dev/shm", &["nosuid", "noexec", "nodev", "mode=1777", &shm])?,
        one("mqueue", "mqueue", "/dev/mqueue", &["nosuid", "noexec", "nodev"])?,
        one("sysfs", "sysfs", "/sys", &["nosuid", "noexec", "nodev", access])?,
        one("cgroup", "cgroup", "/sys/fs/cgroup", &[access, "nosuid", "noexec", "nodev"])?,
    ])
}

/// What the kernel is to hold it to.
///
/// # Errors
/// A device rule that is none.
pub fn resources(options: &ContainerOptions) -> Result<LinuxResources, SpecError> {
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
    let mut cpu = LinuxCpuBuilder::default();
    let period = if options.cpu_period == 0 { CPU_PERIOD } else { options.cpu_period };
    if options.nano_cpus > 0 {
        let quota = i128::from(options.nano_cpus) * i128::from(period) / 1_000_000_000;
        // Under a millisecond the kernel refuses.
        let quota = i64::try_from(quota).unwrap_or(i64::MAX).max(1000);
        cpu = cpu.period(period).quota(quota);
    } else if options.cpu_quota != 0 || options.cpu_period != 0 {
        // A period alone is for a quota that comes later.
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
    let mut resources = LinuxResourcesBuilder::default()
        .devices(devices(options)?)
        .memory(memory.build()?)
        .cpu(cpu.build()?)
        .block_io(block_io(&options.block_io)?);
    if options.pids_limit != 0 {
        resources = resources.pids(LinuxPidsBuilder::default().limit(options.pids_limit).build()?);
    }
    Ok(resources.build()?)
}

fn block_io(limits: &BlockIo) -> Result<LinuxBlockIo, OciSpecError> {
    let rates = |rates: &[DeviceRate]| {
        let one = |rate: &DeviceRate| {
            LinuxThrottleDeviceBuilder::default()
                .major(rate.device.0)
                .minor(rate.device.1)
                .rate(rate.rate)
                .build()
        };
        rates.iter().map(one).collect::<Result<Vec<_>, _>>()
    };
    let weight = |one: &DeviceRate| {
        let weight = u16::try_from(one.rate).unwrap_or(u16::MAX);
        LinuxWeightDeviceBuilder::default()
            .major(one.device.0)
            .minor(one.device.1)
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

/// `c 1:3 rwm`
fn rule(text: &str) -> Result<LinuxDeviceCgroup, SpecError> {
    let wrong = || SpecError::DeviceRule(text.to_owned());
    let fields: Vec<&str> = text.split_whitespace().collect();
    let [kind, numbers, access] = fields[..] else { return Err(wrong()) };
    let kind = match kind {
        "a" => LinuxDeviceType::A,
        "b" => LinuxDeviceType::B,
        "c" => LinuxDeviceType::C,
        _ => return Err(wrong()),
    };
    let number = |text: &str| match text {
        "*" => Ok(None),
        text => text.parse::<u32>().map(|number| Some(i64::from(number))).map_err(|_| wrong()),
    };
    let (major, minor) = numbers.split_once(':').ok_or_else(wrong)?;
    if access.is_empty() || access.chars().any(|c| !"rwm".contains(c)) {
        return Err(wrong());
    }
    Ok(device_rule(true, kind, number(major)?, number(minor)?, &made(access))?)
}

/// The same access to a device, and the right to make it: most who name a rule make its devices themselves.
fn made(access: &str) -> String {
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

/// Nothing but the harmless devices. What can be opened can be made (`mknod`), and nothing else, unlike in Docker: a
/// login of the host's that comes to the container's files is bound by none of these rules.
fn devices(options: &ContainerOptions) -> Result<Vec<LinuxDeviceCgroup>, SpecError> {
    if options.privileged {
        return Ok(vec![device_rule(true, LinuxDeviceType::A, None, None, "rwm")?]);
    }
    let character = LinuxDeviceType::C;
    let mut rules = vec![device_rule(false, LinuxDeviceType::A, None, None, "rwm")?];
    // What images have in the place of others. For whoever changes the owner or rights of one, overlayfs makes it anew.
    let nobodys = Some(device::NOBODYS.into());
    for kind in [character, LinuxDeviceType::B] {
        rules.push(device_rule(true, kind, nobodys, None, "m")?);
    }
    for (major, minor) in device::HARMLESS {
        rules.push(device_rule(true, character, Some(major.into()), Some(minor.into()), "rwm")?);
    }
    rules.push(device_rule(true, character, Some(device::TERMINALS.into()), None, "rwm")?);
    for device in &options.devices {
        let kind = if device.block { LinuxDeviceType::B } else { character };
        let (major, minor) = device.number;
        rules.push(device_rule(true, kind, Some(major), Some(minor), &made(&device.access))?);
    }
    for text in &options.device_rules {
        rules.push(rule(text)?);
    }
    Ok(rules)
}
