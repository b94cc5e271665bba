//! Finds the controllers that the host lacks.

use std::fs;

use super::{CgroupMode, Cgroups, Hierarchy, has_controller};
use crate::error::RuntimeError;

/// Returns the cgroup controllers that containers cannot use, by their names in cgroup v2. "swap"
/// stands for the swap accounting of the memory controller.
///
/// # Errors
///
/// Returns an error if the host's cgroups cannot hold containers at all.
pub fn missing_controllers() -> Result<Vec<&'static str>, RuntimeError> {
    let cgroups = Cgroups::detect("")?;
    let has = |name: &str| cgroups.hierarchies.iter().any(|hierarchy| hierarchy.provides(name));
    let mut missing = vec!["memory", "cpu", "cpuset", "pids", "io"];
    missing.retain(|name| !has(name));
    if cgroups.mode() != CgroupMode::V2 && !has("freezer") {
        missing.push("freezer");
    }
    if cgroups
        .hierarchies
        .iter()
        .any(|hierarchy| hierarchy.provides("memory") && hierarchy.lacks_swap())
    {
        missing.push("swap");
    }
    Ok(missing)
}

impl Hierarchy {
    fn provides(&self, controller: &str) -> bool {
        if self.v2 {
            return self.enforces_limits && has_controller(&self.mount, controller);
        }
        let controller = if controller == "io" { "blkio" } else { controller };
        self.controllers.iter().any(|name| name == controller)
    }

    fn lacks_swap(&self) -> bool {
        if !self.v2 {
            return !self.mount.join("memory.memsw.limit_in_bytes").exists();
        }
        // The root cgroup has no files for limits.
        let children = fs::read_dir(&self.mount).into_iter().flatten().flatten();
        let mut children = children.map(|entry| entry.path());
        children.any(|dir| !dir.join("memory.swap.max").exists() && dir.join("memory.max").exists())
    }
}
