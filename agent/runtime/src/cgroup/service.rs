//! Moves the processes that outlive the agent, such as shims and proxies, out of its systemd unit.
//!
//! A move takes the kernel's global cgroup lock (docs/internals/runtime.md#joining-cgroups), so it
//! happens once the agent has exited and not when a container starts.

use std::fs;
use std::path::{Path, PathBuf};

use nix::unistd::Pid;

use super::{Cgroups, inherit_cpuset, tree};
use crate::error::RuntimeError;

/// The cgroup of the detached processes, relative to each hierarchy's root.
pub(super) const DETACHED: &str = "shoal-shims";
/// Limit on the passes over a cgroup whose processes keep forking.
const MAX_PASSES: usize = 5;

/// Returns the cgroup of the systemd service that this process belongs to, relative to the root.
#[must_use]
pub fn service_cgroup() -> Option<PathBuf> {
    parse(&fs::read_to_string("/proc/self/cgroup").ok()?)
}

fn parse(cgroups: &str) -> Option<PathBuf> {
    let paths = cgroups.lines().filter_map(|line| Some(line.split_once(":/")?.1));
    // With Delegate=, systemd runs ExecStopPost= in a child cgroup.
    paths
        .map(|path| path.trim_end_matches("/.control"))
        .rfind(|path| path.ends_with(".service"))
        .map(PathBuf::from)
}

/// Moves all other processes out of this process's systemd service, so that systemd does not report
/// them as left over.
///
/// # Errors
///
/// Returns an error if the new cgroup cannot be created or a process cannot be moved.
pub fn detach_from_service() -> Result<(), RuntimeError> {
    let Some(service) = service_cgroup() else { return Ok(()) };
    for hierarchy in Cgroups::detect(DETACHED)?.hierarchies() {
        let (from, to) = (hierarchy.mount.join(&service), hierarchy.mount.join(DETACHED));
        for _ in 0..MAX_PASSES {
            let others: Vec<_> =
                tree::processes(&from).into_iter().filter(|pid| *pid != Pid::this()).collect();
            if others.is_empty() {
                break;
            }
            fs::create_dir_all(&to).map_err(RuntimeError::io("create cgroup", &to))?;
            if hierarchy.controllers.iter().any(|name| name == "cpuset") {
                inherit_cpuset(&hierarchy.mount, &to)?;
            }
            others.into_iter().try_for_each(|pid| move_process(pid, &to))?;
        }
    }
    Ok(())
}

fn move_process(pid: Pid, to: &Path) -> Result<(), RuntimeError> {
    match fs::write(to.join("cgroup.procs"), pid.to_string()) {
        Err(error) if error.raw_os_error() == Some(libc::ESRCH) => Ok(()),
        result => result.map_err(RuntimeError::io("move a process to", to)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_service_on_v1_and_v2() {
        let service = Some(PathBuf::from("system.slice/shoal.service"));
        assert_eq!(parse("0::/system.slice/shoal.service/.control\n"), service);
        assert_eq!(
            parse("2:cpuset:/\n1:name=systemd:/system.slice/shoal.service\n0::/\n"),
            service
        );
        assert_eq!(parse("0::/user.slice/user@0.service/terminal.scope\n"), None);
    }
}
