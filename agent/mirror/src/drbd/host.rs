//! Checks whether the host can run DRBD, and loads the module for the first copy.

use std::fs;
use std::path::{Path, PathBuf};

use shoal_proto::v1::Finding;
use shoal_proto::v1::HostCheck::{Kernel, Programs};

use super::command::{Runner, find_program};
use super::error::{Error, at};
use super::status;

/// The required programs, with their Debian packages.
const PROGRAMS: [(&str, &str); 7] = [
    ("drbdsetup", "drbd-utils"),
    ("drbdmeta", "drbd-utils"),
    ("mkfs.ext4", "e2fsprogs"),
    ("resize2fs", "e2fsprogs"),
    ("modprobe", "kmod"),
    ("losetup", "mount"),
    ("mount", "mount"),
];
/// Names metapackages, because the package for one release does not follow kernel upgrades.
pub(super) const INSTALL_MODULE: &str = "install the kernel's extra modules (Ubuntu: \
    linux-image-extra-virtual, or linux-modules-extra-aws, -azure or -gcp)";
/// The program that DRBD runs on events of any resource. The default, drbdadm, fails for resources
/// that are not in its configuration, which aborts each resync.
const HELPER_PARAMETER: &str = "/sys/module/drbd/parameters/usermode_helper";
/// A sysctl that exists only in the initial network namespace, where DRBD opens its sockets.
const INITIAL_NAMESPACE_SYSCTL: &str = "/proc/sys/net/core/netdev_max_backlog";

/// Returns why the host cannot hold a copy of a mirror, or `None` if it can. Loads no module.
#[must_use]
pub fn missing_capability() -> Option<Finding> {
    missing_programs(|name| find_program(name).is_some())
        .or_else(|| unsupported_version(module_version().as_deref()))
        .or_else(unsupported_environment)
}

/// Loads the module, with a helper that leaves every decision to the agent.
pub(super) fn load_module() -> Result<(), Error> {
    if let Some(finding) = missing_capability() {
        return Err(Error::Unsupported(finding.summary()));
    }
    if !Path::new(status::FILE).exists() {
        Runner::HOST.run("modprobe", &["drbd"])?;
    }
    if !Path::new("/sys/module/loop").exists() {
        Runner::HOST.run("modprobe", &["loop"])?;
    }
    if has_other_helper() {
        let helper = find_program("true").unwrap_or_else(|| PathBuf::from("/bin/true"));
        fs::write(HELPER_PARAMETER, helper.as_os_str().as_encoded_bytes())
            .map_err(at(HELPER_PARAMETER))?;
    }
    Ok(())
}

fn missing_programs(is_installed: impl Fn(&str) -> bool) -> Option<Finding> {
    let missing = PROGRAMS.into_iter().filter(|(name, _)| !is_installed(name));
    let (names, mut packages): (Vec<_>, Vec<_>) = missing.unzip();
    packages.dedup();
    Some(Programs.note(
        format!("{} is not installed, which mirrored volumes need", names.first()?),
        format!(
            "run \"apt install --no-install-recommends {}\", and then \"ctl node check\"",
            packages.join(" ")
        ),
    ))
}

/// Returns the version of the loaded module, or else of the module that would be loaded.
fn module_version() -> Option<String> {
    match fs::read_to_string(status::FILE) {
        Ok(text) => text.split_whitespace().nth(1).map(str::to_owned),
        Err(_) => Runner::HOST.run("modinfo", &["-F", "version", "drbd"]).ok(),
    }
}

fn unsupported_version(version: Option<&str>) -> Option<Finding> {
    match version {
        Some(version) if version.starts_with("8.4.") => None,
        Some(version) => Some(Kernel.note(
            format!("the drbd module has version {version:?}, but mirrored volumes need 8.4"),
            "remove the package drbd-dkms or kmod-drbd, or use a kernel that includes DRBD 8.4",
        )),
        None => Some(Kernel.note(
            "the kernel has no drbd module, which mirrored volumes need",
            format!(
                "{INSTALL_MODULE}, and boot that kernel; RHEL and its rebuilds do not include DRBD"
            ),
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
        assert_eq!(missing_programs(|_| true), None);
        let finding = missing_programs(|name| !name.starts_with("drbd") && name != "modprobe");
        assert!(finding.unwrap().fix.contains("recommends drbd-utils kmod\""));
    }

    #[test]
    fn untested_module_versions_are_refused() {
        assert_eq!(unsupported_version(Some("8.4.11")), None);
        for version in [None, Some(""), Some("8.3.16"), Some("9.2.8")] {
            assert!(unsupported_version(version).is_some(), "{version:?}");
        }
    }
}
