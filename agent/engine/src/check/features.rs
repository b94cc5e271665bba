//! Finds the kernel features, cgroup controllers and programs that the host lacks.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::LazyLock;

use shoal_findings::program::{GIT, Program, RESTIC, WIREGUARD_GO, find_in_path};
use shoal_mirror::drbd::missing_capability;
use shoal_proto::v1::HostCheck::{Cgroups, Kernel, Programs, Security};
use shoal_proto::v1::{Finding, HostFeature, MirrorCapability, WireguardKind};
use shoal_spawn::sync::Modify as _;
use tokio::sync::watch;

/// The inode number of the initial user namespace (`PROC_USER_INIT_INO` in the kernel).
const HOST_USER_NAMESPACE: u64 = 0xEFFF_FFFD;

static MIRROR_CAPABILITY: LazyLock<watch::Sender<Option<MirrorCapability>>> =
    LazyLock::new(|| watch::Sender::new(Some(to_capability(missing_capability().as_ref()))));

/// Follows whether the host can hold a copy of a mirror. Each check of the host updates the value.
/// It is never `None`, which the managers would take for an agent that is too old.
pub fn mirror_capability() -> watch::Receiver<Option<MirrorCapability>> {
    MIRROR_CAPABILITY.subscribe()
}

/// Returns whether this process is outside the host's user namespace.
pub fn is_in_user_namespace() -> bool {
    std::fs::metadata("/proc/self/ns/user").is_ok_and(|own| own.ino() != HOST_USER_NAMESPACE)
}

/// Returns which privilege the agent lacks to run at all.
pub fn missing_privilege() -> Option<Finding> {
    if !nix::unistd::geteuid().is_root() {
        let problem = "the agent must run as root to create namespaces, mounts and firewall rules";
        return Some(Kernel.error(problem, "try sudo"));
    }
    is_in_user_namespace().then(|| {
        Kernel.error(
            "the agent runs in a user namespace, as in an unprivileged LXC or Incus container, \
             where the kernel lets it neither load eBPF programs nor create device nodes",
            "use a virtual machine or a privileged container; see \"System containers\" in the \
             documentation",
        )
    })
}

pub(super) async fn run() -> Vec<Finding> {
    let kinds = ["veth", "bridge", "vxlan", "macvlan", "ipvlan"];
    let drivers = shoal_network::missing_drivers(&kinds).await;
    let others = shoal_spawn::blocking(|| [kernel(), cgroups(), programs()].concat()).await;
    drivers.into_iter().map(driver).chain(others.unwrap_or_default()).collect()
}

fn driver(name: &str) -> Finding {
    let problem = |users: &str| format!("the kernel has no {name} driver, which {users} need");
    let fix = format!(
        "install the kernel's extra modules, or reboot after a kernel upgrade; then run \
         \"modprobe {name}\""
    );
    let (feature, users) = match name {
        "vxlan" => (HostFeature::Vxlan, "clusters of several nodes"),
        "macvlan" => (HostFeature::Macvlan, "macvlan networks"),
        "ipvlan" => (HostFeature::Ipvlan, "ipvlan networks"),
        _ => return Kernel.error(problem("all networks"), fix),
    };
    Kernel.note(problem(users), fix).lacking(feature)
}

fn kernel() -> Vec<Finding> {
    let mut findings = Vec::new();
    if !Path::new("/proc/sys/net/ipv6").exists() {
        let fix = "remove ipv6.disable=1 from the kernel command line, and reboot";
        findings.push(Kernel.note("the kernel has no IPv6", fix).lacking(HostFeature::Ipv6));
    }
    if shoal_network::wireguard_kind() == WireguardKind::None {
        let outdated = WIREGUARD_GO.find().err().filter(|error| error.found.is_some());
        let finding = match outdated {
            Some(error) => Programs
                .note(format!("{} for encryption between nodes", error.problem()), error.fix()),
            None => Kernel.note(
                "WireGuard is missing, which encryption between nodes needs",
                "install the kernel module wireguard or the package wireguard-go",
            ),
        };
        findings.push(finding.lacking(HostFeature::Wireguard));
    }
    if shoal_runtime::userns_disabled() {
        let problem = "user namespaces are disabled, so user IDs cannot be remapped and mounts cannot \
                       be locked; on older kernels, two containers that share a volume can gain root";
        let fix =
            "set user.max_user_namespaces=65536 in /etc/sysctl.d, and run \"sysctl --system\"";
        findings.push(Security.note(problem, fix).lacking(HostFeature::UserNamespaces));
    }
    if shoal_runtime::is_apparmor_unusable() {
        findings.push(Security.note(
            "the default AppArmor profile cannot be loaded, so it does not confine containers",
            "install the package apparmor, and restart the agent",
        ));
    }
    findings
}

fn cgroups() -> Vec<Finding> {
    match shoal_runtime::missing_controllers() {
        Ok(missing) => missing.into_iter().map(controller).collect(),
        Err(error) => vec![Cgroups.error(error.to_string(), "boot the host with cgroup v2")],
    }
}

fn controller(name: &str) -> Finding {
    let (feature, effect) = match name {
        "memory" => (HostFeature::MemoryLimits, "memory limits are ignored, and usage shows as 0B"),
        "swap" => (HostFeature::SwapLimits, "swap limits are ignored"),
        "cpu" => (HostFeature::CpuLimits, "CPU limits are ignored"),
        "cpuset" => (HostFeature::Cpusets, "cpusets are ignored"),
        "pids" => (HostFeature::PidsLimits, "PID limits are ignored"),
        "io" => (HostFeature::IoLimits, "I/O limits are ignored"),
        _ => (HostFeature::Pause, "containers cannot be paused, even for backups"),
    };
    let fix = match name {
        "memory" => "remove cgroup_disable=memory from the kernel command line (Raspberry Pi OS: add \
                     cgroup_enable=memory to /boot/firmware/cmdline.txt) and reboot, or delegate the \
                     controller to this system container".to_owned(),
        "swap" => "add swapaccount=1 to the kernel command line, and reboot".to_owned(),
        _ => format!(
            "boot without cgroup_disable={name}, or delegate the controller to this system container"
        ),
    };
    Cgroups.note(format!("the {name} controller is missing, so {effect}"), fix).lacking(feature)
}

/// Updates [`mirror_capability`], and returns what the host lacks.
pub(super) async fn mirrors() -> Option<Finding> {
    let missing = shoal_spawn::blocking(missing_capability).await.ok()?;
    let new = to_capability(missing.as_ref());
    MIRROR_CAPABILITY.modify_if(|known| {
        let previous = known.replace(new);
        previous != *known
    });
    missing
}

fn to_capability(missing: Option<&Finding>) -> MirrorCapability {
    MirrorCapability { missing: missing.map(Finding::summary).unwrap_or_default() }
}

fn programs() -> Vec<Finding> {
    let check = |program: &'static Program, feature: HostFeature, users: &str| {
        let error = program.find().err()?;
        let problem = match error.found {
            Some(_) => format!("{} for {users}", error.problem()),
            None => format!("{}, which {users} need", error.problem()),
        };
        Some(Programs.note(problem, error.fix()).lacking(feature))
    };
    let restic = check(&RESTIC, HostFeature::Restic, "backups and restores");
    let git = check(&GIT, HostFeature::Git, "builds and deploys from Git");

    let lacks_ssh = ["ssh", "ssh-keyscan"].into_iter().any(|name| find_in_path(name).is_none());
    let ssh = lacks_ssh.then(|| {
        Programs.note(
            "the OpenSSH client is not installed, which Git repositories with SSH URLs need",
            "run \"apt install openssh-client\" or \"dnf install openssh-clients\"",
        )
    });
    [restic, git, ssh].into_iter().flatten().collect()
}
