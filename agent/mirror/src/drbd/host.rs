//! Checks whether the host can run DRBD, and loads the module for the first copy.

use std::fs;
use std::path::{Path, PathBuf};

use shoal_proto::v1::Finding;
use shoal_proto::v1::HostCheck::{Kernel, Programs};

use super::command::{Runner, find_program};
use super::distribution::Distribution;
use super::error::{Error, at};
use super::status;

/// The required programs, with their Debian packages.
const PROGRAMS: [(&str, &str); 8] = [
    ("drbdsetup", "drbd-utils"),
    ("drbdmeta", "drbd-utils"),
    ("mkfs.ext4", "e2fsprogs"),
    ("resize2fs", "e2fsprogs"),
    ("e2fsck", "e2fsprogs"),
    ("modprobe", "kmod"),
    ("losetup", "mount"),
    ("mount", "mount"),
];
/// The fix for a module of another version, which takes precedence over the kernel's own module.
pub(super) const REMOVE_OTHER_VERSION: &str = "remove the package drbd-dkms, kmod-drbd or \
    kmod-drbd9x, or use a kernel that includes DRBD 8.4";
/// The program that DRBD runs on events of any resource. The default, drbdadm, fails for resources
/// that are not in its configuration, which aborts each resync.
const HELPER_PARAMETER: &str = "/sys/module/drbd/parameters/usermode_helper";
/// A sysctl that exists only in the initial network namespace, where DRBD opens its sockets.
const INITIAL_NAMESPACE_SYSCTL: &str = "/proc/sys/net/core/netdev_max_backlog";

/// Returns why the host cannot hold a copy of a mirror, or `None` if it can. Loads no module.
#[must_use]
pub fn missing_capability() -> Option<Finding> {
    let distribution = Distribution::of_host();
    missing_programs(distribution, |name| find_program(name).is_some())
        .or_else(|| unsupported_version(distribution, module_version().as_deref()))
        .or_else(unsupported_environment)
}

/// Returns whether the kernel may have a device that an agent has created. That needs no program,
/// so that a copy stays readable on a host that has lost its tools or has DRBD 9.
pub(super) fn may_have_devices() -> bool {
    let is_usable = loaded_version().is_some_and(|version| is_supported(&version))
        && find_program("drbdsetup").is_some();
    if is_usable {
        return true;
    }

    match status::all() {
        Ok(devices) => !devices.is_empty(),
        Err(_) => true,
    }
}

/// Returns whether the driver can use the module with this version.
pub(super) fn is_supported(version: &str) -> bool {
    version.starts_with("8.4.")
}

/// Loads the module, with a helper that leaves every decision to the agent.
pub(super) fn load_module() -> Result<(), Error> {
    if let Some(finding) = missing_capability() {
        return Err(Error::Unsupported(finding.summary()));
    }
    if !Path::new(status::FILE).exists() {
        Runner::HOST.run("modprobe", &["drbd"])?;
    }
    load_loop_module()?;
    if has_other_helper() {
        let helper = find_program("true").unwrap_or_else(|| PathBuf::from("/bin/true"));
        fs::write(HELPER_PARAMETER, helper.as_os_str().as_encoded_bytes())
            .map_err(at(HELPER_PARAMETER))?;
    }
    Ok(())
}

/// Loads the module for loop devices. Without udev, their first use does not load it.
pub(super) fn load_loop_module() -> Result<(), Error> {
    if !Path::new("/sys/module/loop").exists() {
        Runner::HOST.run("modprobe", &["loop"])?;
    }
    Ok(())
}

fn missing_programs(
    distribution: Distribution,
    is_installed: impl Fn(&str) -> bool,
) -> Option<Finding> {
    let missing = PROGRAMS.into_iter().filter(|(name, _)| !is_installed(name));
    let (names, mut packages): (Vec<_>, Vec<_>) = missing.unzip();
    packages.dedup();
    Some(Programs.note(
        format!("{} is not installed, which mirrored volumes need", names.first()?),
        format!("{}, and then \"ctl node check\"", distribution.install_packages(&packages)),
    ))
}

/// Returns the version of the loaded module, or else of the module that would be loaded.
fn module_version() -> Option<String> {
    loaded_version().or_else(|| Runner::HOST.run("modinfo", &["-F", "version", "drbd"]).ok())
}

fn loaded_version() -> Option<String> {
    fs::read_to_string(status::FILE).ok()?.split_whitespace().nth(1).map(str::to_owned)
}

fn unsupported_version(distribution: Distribution, version: Option<&str>) -> Option<Finding> {
    match version {
        Some(version) if is_supported(version) => None,
        Some(version) => Some(Kernel.note(
            format!("the drbd module has version {version:?}, but mirrored volumes need 8.4"),
            REMOVE_OTHER_VERSION,
        )),
        None => Some(Kernel.note(
            "the kernel has no drbd module, which mirrored volumes need",
            distribution.install_module(),
        )),
    }
}

fn unsupported_environment() -> Option<Finding> {
    if !Path::new(INITIAL_NAMESPACE_SYSCTL).exists() {
        return Some(Kernel.note(
            "the agent is outside the host's network namespace, which mirrored volumes need",
            "run the agent on the host or in a virtual machine",
        ));
    }
    // In this order, a device that the agent creates meanwhile is not mistaken for the host's own.
    (status::all().is_ok_and(|devices| !devices.is_empty()) && has_other_helper()).then(|| {
        Kernel.note(
            "the host's own DRBD resources use a helper program, which mirrored volumes cannot share",
            format!(
                "if those resources need no handlers, run \"printf /bin/true > {HELPER_PARAMETER}\" \
                 and add \"options drbd usermode_helper=/bin/true\" to /etc/modprobe.d"
            ),
        )
    })
}

fn has_other_helper() -> bool {
    fs::read_to_string(HELPER_PARAMETER).is_ok_and(|helper| !helper.ends_with("/true\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_command_installs_all_missing_programs() {
        assert_eq!(missing_programs(Distribution::Debian, |_| true), None);

        let is_installed = |name: &str| !name.starts_with("drbd") && name != "modprobe";
        for (distribution, command) in [
            (Distribution::Debian, "recommends drbd-utils kmod\""),
            (Distribution::EnterpriseLinux, "dnf install drbd84-utils kmod\""),
        ] {
            let fix = missing_programs(distribution, is_installed).unwrap().fix;
            assert!(fix.contains(command), "{fix}");
        }
    }

    #[test]
    fn untested_module_versions_are_refused() {
        assert_eq!(unsupported_version(Distribution::Other, Some("8.4.11")), None);
        for version in [None, Some(""), Some("8.3.16"), Some("9.2.8")] {
            assert!(unsupported_version(Distribution::Other, version).is_some(), "{version:?}");
        }
    }
}
