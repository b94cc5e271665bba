//! Manages one cgroup per container under the agent's parent cgroup. Supports v2, v1 and hybrid
//! hosts (cgroups(7)).

mod device;
mod freezer;
mod limits;
mod oom;
mod reservation;
mod service;
pub(crate) mod support;
mod tree;
mod usage;

use std::fmt;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use oci_spec::runtime::LinuxResources;
use shoal_files::{MountEntry, MountTable};

pub use freezer::PauseHolder;
pub(crate) use freezer::{Freezer, USER_MARKER};
pub use oom::{OomCounter, OomEvents};
pub(crate) use tree::kill;

use crate::error::RuntimeError;
pub use service::{detach_from_service, service_cgroup};
pub use usage::{DeviceUsage, Usage};

/// The host's cgroup setup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CgroupMode {
    /// A unified hierarchy with all controllers.
    V2,
    /// One hierarchy per controller.
    V1,
    /// v1 hierarchies plus a v2 hierarchy without controllers.
    Hybrid,
}

impl fmt::Display for CgroupMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::V2 => "v2",
            Self::V1 => "v1",
            Self::Hybrid => "hybrid",
        })
    }
}

/// A mounted hierarchy.
#[derive(Debug, Clone)]
pub(crate) struct Hierarchy {
    pub(crate) mount: PathBuf,
    /// v1 controllers; empty for v2 and for named hierarchies.
    pub(crate) controllers: Vec<String>,
    pub(crate) v2: bool,
    /// Whether this is a v2 hierarchy that enforces resource limits. On hybrid hosts it has few or
    /// no controllers.
    enforces_limits: bool,
    /// Whether this hierarchy controls device access. v2 needs no controller for that.
    controls_devices: bool,
}

impl Hierarchy {
    /// Returns whether a nested container has a cgroup of its own here, by which its processes are
    /// found and killed. Every host has such a hierarchy, because one must control devices.
    fn separates_nested(&self) -> bool {
        self.v2 || self.controls_devices || self.controllers.iter().any(|name| name == "freezer")
    }
}

/// The host's hierarchies.
#[derive(Debug, Clone)]
pub(crate) struct Cgroups {
    hierarchies: Vec<Hierarchy>,
    parent: String,
}

const CONTROLLERS: [&str; 11] = [
    "cpu", "cpuacct", "cpuset", "memory", "devices", "freezer", "blkio", "pids", "net_cls",
    "net_prio", "hugetlb",
];
/// Ends the name of a cgroup that holds several containers, to distinguish it from a container's.
const SHARED_SUFFIX: &str = ".shared";
/// How long to retry removing a cgroup whose processes are still being reaped.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);

impl Cgroups {
    /// Detects the mounted hierarchies. `parent` is the cgroup, relative to each hierarchy's root,
    /// under which container cgroups are created.
    pub(crate) fn detect(parent: &str) -> Result<Self, RuntimeError> {
        let mounts =
            MountTable::read().map_err(RuntimeError::io("read", Path::new(MountTable::FILE)))?;
        Self::from_mounts(&mounts, parent)
    }

    fn from_mounts(mounts: &MountTable, parent: &str) -> Result<Self, RuntimeError> {
        let mut hierarchies: Vec<Hierarchy> =
            mounts.entries().iter().filter_map(hierarchy).collect();
        if hierarchies.is_empty() {
            return Err(RuntimeError::Invalid(
                "no cgroup hierarchy is mounted; mount cgroup2 on /sys/fs/cgroup".to_owned(),
            ));
        }

        // On a v2-only host the hierarchy enforces limits, whichever controllers are delegated to
        // it.
        let is_unified = hierarchies.iter().all(|hierarchy| hierarchy.v2);
        let v1_controls_devices = hierarchies.iter().any(|hierarchy| hierarchy.controls_devices);
        for hierarchy in hierarchies.iter_mut().filter(|hierarchy| hierarchy.v2) {
            hierarchy.enforces_limits = is_unified
                || ["memory", "cpu"].iter().any(|name| has_controller(&hierarchy.mount, name));
            // On a hybrid host, v2 also controls devices if no v1 hierarchy does.
            hierarchy.controls_devices = hierarchy.enforces_limits || !v1_controls_devices;
        }

        // Without device control, containers could open the host's disks.
        if !hierarchies.iter().any(|hierarchy| hierarchy.controls_devices) {
            return Err(RuntimeError::Invalid(
                "no cgroup hierarchy can restrict device access; mount cgroup2 or the v1 devices \
                 controller under /sys/fs/cgroup"
                    .to_owned(),
            ));
        }
        Ok(Self { hierarchies, parent: parent.trim_matches('/').to_owned() })
    }

    pub(crate) fn mode(&self) -> CgroupMode {
        let has_v1 = self.hierarchies.iter().any(|hierarchy| !hierarchy.v2);
        let has_v2 = self.hierarchies.iter().any(|hierarchy| hierarchy.v2);
        match (has_v1, has_v2) {
            (false, _) => CgroupMode::V2,
            (true, true) => CgroupMode::Hybrid,
            (true, false) => CgroupMode::V1,
        }
    }

    pub(crate) fn hierarchies(&self) -> &[Hierarchy] {
        &self.hierarchies
    }

    /// Creates the container's cgroup in every hierarchy and sets its limits. Cleans up on error.
    pub(crate) fn create(
        &self,
        id: &str,
        parent: &str,
        limits: Option<&LinuxResources>,
    ) -> Result<Group, RuntimeError> {
        let group = self.group(id, parent);
        let created = self.set_up(&group, limits);
        if created.is_err() {
            // Report the original error rather than a cleanup error.
            let _ = group.delete();
        }
        created.map(|()| group)
    }

    fn set_up(&self, group: &Group, limits: Option<&LinuxResources>) -> Result<(), RuntimeError> {
        for (hierarchy, path) in &group.paths {
            if hierarchy.v2 {
                enable_controllers(&hierarchy.mount, path)?;
            }
            fs::create_dir_all(path).map_err(RuntimeError::io("create cgroup", path))?;
            if hierarchy.controllers.iter().any(|name| name == "cpuset") {
                inherit_cpuset(&hierarchy.mount, path)?;
            }
            limits::set(hierarchy, path, limits)?;
            device::restrict(hierarchy, path, limits)?;
        }
        Ok(())
    }

    /// Creates or updates a cgroup whose limits apply to the sum of its containers, and returns its
    /// path for use as their parent.
    pub(crate) fn create_shared(
        &self,
        name: &str,
        limits: &LinuxResources,
    ) -> Result<String, RuntimeError> {
        let name = format!("{name}{SHARED_SUFFIX}");
        let default_parent = "";
        for (hierarchy, path) in &self.group(&name, default_parent).paths {
            if hierarchy.v2 {
                enable_controllers(&hierarchy.mount, path)?;
            }
            fs::create_dir_all(path).map_err(RuntimeError::io("create cgroup", path))?;
            limits::set(hierarchy, path, Some(limits))?;
        }
        Ok(format!("{}/{name}", self.parent))
    }

    /// Returns a handle to a container's cgroup, which may not exist. An empty `parent` selects the
    /// agent's parent cgroup.
    pub(crate) fn group(&self, id: &str, parent: &str) -> Group {
        let parent = if parent.is_empty() { &self.parent } else { parent.trim_matches('/') };
        let path = |hierarchy: &Hierarchy| hierarchy.mount.join(parent).join(id);
        Group {
            paths: self
                .hierarchies
                .iter()
                .map(|hierarchy| (hierarchy.clone(), path(hierarchy)))
                .collect(),
            joined: Vec::new(),
            mode: self.mode(),
        }
    }

    /// Returns the IDs of the containers that have a cgroup in any hierarchy.
    pub(crate) fn names(&self) -> Vec<String> {
        self.children().into_iter().filter(|name| !name.ends_with(SHARED_SUFFIX)).collect()
    }

    /// Returns the names of the cgroups directly below the parent, in any hierarchy.
    fn children(&self) -> Vec<String> {
        let mut names = Vec::new();
        for hierarchy in &self.hierarchies {
            let read = fs::read_dir(hierarchy.mount.join(&self.parent)).into_iter().flatten();
            let groups = read.flatten().filter(|entry| entry.path().is_dir());
            names.extend(groups.filter_map(|entry| entry.file_name().into_string().ok()));
        }
        names.sort_unstable();
        names.dedup();
        names
    }

    /// Makes the memory reservations of containers that were started by 0.1.0 effective.
    pub(crate) fn adopt_reservations(&self) -> Result<(), RuntimeError> {
        let mut unified = self.hierarchies.iter().filter(|hierarchy| hierarchy.v2);
        unified.try_for_each(|hierarchy| {
            reservation::cover_children(&hierarchy.mount.join(&self.parent), 0)
        })
    }

    /// Removes the shared cgroups, the parent and the cgroup of detached shims, if they are empty.
    pub(crate) fn remove_parent(&self) {
        let children = self.children();
        for hierarchy in &self.hierarchies {
            // Each cgroup may be missing or still in use.
            for name in children.iter().filter(|name| name.ends_with(SHARED_SUFFIX)) {
                let _ = fs::remove_dir(hierarchy.mount.join(&self.parent).join(name));
            }
            let _ = fs::remove_dir(hierarchy.mount.join(&self.parent));
            let _ = fs::remove_dir(hierarchy.mount.join(service::DETACHED));
        }
    }
}

/// Returns the hierarchy that a mount represents. For v2, the caller decides what it controls.
fn hierarchy(
    MountEntry { root, mount_point, fs_type, options, .. }: &MountEntry,
) -> Option<Hierarchy> {
    // Skip bind mounts of individual cgroups, as found inside containers.
    if root != Path::new("/") || !mount_point.starts_with("/sys/fs/cgroup") {
        return None;
    }

    let mount = mount_point.clone();
    match fs_type.as_str() {
        "cgroup2" => Some(Hierarchy {
            mount,
            controllers: Vec::new(),
            v2: true,
            enforces_limits: false,
            controls_devices: false,
        }),
        "cgroup" => {
            let controllers = options.split(',').filter(|name| CONTROLLERS.contains(name));
            Some(Hierarchy {
                mount,
                controllers: controllers.map(str::to_owned).collect(),
                v2: false,
                enforces_limits: false,
                controls_devices: options.split(',').any(|name| name == "devices"),
            })
        }
        _ => None,
    }
}

/// Enables the available v2 controllers on each ancestor of `path`. They must be delegated one
/// level at a time.
fn enable_controllers(root: &Path, path: &Path) -> Result<(), RuntimeError> {
    let Ok(below) = path.strip_prefix(root) else { return Ok(()) };
    let mut level = root.to_owned();
    for part in below.parent().into_iter().flat_map(Path::components) {
        enable_at(&level);
        level.push(part);
        // Another container may be creating this level concurrently.
        fs::create_dir_all(&level).map_err(RuntimeError::io("create cgroup", &level))?;
    }
    enable_at(&level);
    Ok(())
}

/// Enables all available controllers for the children of the cgroup `level`, as far as possible.
fn enable_at(level: &Path) {
    let available = fs::read_to_string(level.join("cgroup.controllers")).unwrap_or_default();
    let file = level.join("cgroup.subtree_control");
    // Every write takes the global cgroup lock and waits for cgroups that are being removed.
    if fs::read_to_string(&file).is_ok_and(|enabled| enabled == available) {
        return;
    }
    let names: Vec<String> = available.split_whitespace().map(|name| format!("+{name}")).collect();
    match fs::write(&file, names.join(" ")) {
        // A cgroup with processes can delegate only threaded controllers. Enabling those would
        // prevent its children from holding containers (cgroups(7), "Thread mode").
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {}
        // Enable the controllers individually. A missing controller is reported when a limit needs
        // it.
        Err(_) => names.iter().for_each(|name| drop(fs::write(&file, name))),
        Ok(()) => {}
    }
}

/// Copies CPUs and memory nodes from the parent. A v1 cpuset starts empty and accepts no processes
/// until they are set.
fn inherit_cpuset(root: &Path, path: &Path) -> Result<(), RuntimeError> {
    let Ok(below) = path.strip_prefix(root) else { return Ok(()) };
    let mut level = root.to_owned();
    for part in below.components() {
        let parent = level.clone();
        level.push(part);
        for file in ["cpuset.cpus", "cpuset.mems"] {
            let child_file = level.join(file);
            let text =
                fs::read_to_string(&child_file).map_err(RuntimeError::io("read", &child_file))?;
            if text.trim().is_empty() {
                let inherited =
                    fs::read(parent.join(file)).map_err(RuntimeError::io("read", &child_file))?;
                fs::write(&child_file, inherited)
                    .map_err(RuntimeError::io("write", &child_file))?;
            }
        }
    }
    Ok(())
}

/// A container's cgroup across all hierarchies.
#[derive(Debug, Clone)]
pub(crate) struct Group {
    paths: Vec<(Hierarchy, PathBuf)>,
    /// The v1 cgroups of another container that the processes join. They are never changed.
    joined: Vec<PathBuf>,
    mode: CgroupMode,
}

impl Group {
    /// Returns a handle to the cgroup of the container `id` that is nested in this one.
    ///
    /// In most v1 hierarchies it joins this cgroup, because a child would escape the block I/O limits
    /// and keep the cpuset from shrinking.
    pub(crate) fn nested(self, id: &str) -> Self {
        let mut nested = Self { paths: Vec::new(), joined: self.joined, mode: self.mode };
        for (hierarchy, path) in self.paths {
            match hierarchy.separates_nested() {
                true => nested.paths.push((hierarchy, path.join(id))),
                false => nested.joined.push(path),
            }
        }
        nested
    }

    /// Creates a [nested](Self::nested) cgroup, which inherits its parent's limits and device rules.
    ///
    /// No v2 controller is enabled for it, because the parent could then hold no processes
    /// (cgroups(7), "no internal processes" rule).
    pub(crate) fn create_nested(&self) -> Result<(), RuntimeError> {
        for (hierarchy, path) in &self.paths {
            // Not recursive, which would bring back a deleted parent without its restrictions.
            fs::create_dir(path).map_err(RuntimeError::io("create cgroup", path))?;
            if hierarchy.controllers.iter().any(|name| name == "cpuset") {
                inherit_cpuset(&hierarchy.mount, path)?;
            }
        }
        Ok(())
    }

    /// Returns the v1 `tasks` files, which a single-threaded process writes 0 to in order to join.
    /// Moving another process or using cgroup.procs makes the kernel synchronize all CPUs.
    pub(crate) fn tasks_files(&self) -> Vec<PathBuf> {
        let v1 = self.paths.iter().filter(|(hierarchy, _)| !hierarchy.v2);
        v1.map(|(_, path)| path).chain(&self.joined).map(|path| path.join("tasks")).collect()
    }

    /// Returns the v2 cgroup into which processes are cloned, if there is one.
    pub(crate) fn v2(&self) -> Option<PathBuf> {
        self.paths.iter().find(|(hierarchy, _)| hierarchy.v2).map(|(_, path)| path.clone())
    }

    /// Returns the file that counts OOM kills.
    pub(crate) fn oom_file(&self) -> Option<PathBuf> {
        self.paths.iter().find_map(|(hierarchy, path)| match hierarchy.v2 {
            true if self.mode == CgroupMode::V2 => Some(path.join("memory.events")),
            false if hierarchy.controllers.iter().any(|name| name == "memory") => {
                Some(path.join("memory.oom_control"))
            }
            _ => None,
        })
    }

    /// Returns the control file of the cgroup's freezer.
    pub(crate) fn freezer_file(&self) -> Option<PathBuf> {
        self.paths.iter().find_map(|(hierarchy, path)| {
            if hierarchy.controllers.iter().any(|name| name == "freezer") {
                return Some(path.join("freezer.state"));
            }
            (hierarchy.v2 && self.mode == CgroupMode::V2).then(|| path.join("cgroup.freeze"))
        })
    }

    /// Updates the resource limits.
    pub(crate) fn update(&self, limits: &LinuxResources) -> Result<(), RuntimeError> {
        for (hierarchy, path) in &self.paths {
            limits::set(hierarchy, path, Some(limits))?;
        }
        Ok(())
    }

    /// Returns the cgroup's resource usage.
    pub(crate) fn usage(&self) -> Usage {
        usage::read(&self.paths)
    }

    /// Kills all processes in the cgroup, including frozen processes.
    pub(crate) fn kill(&self) -> io::Result<()> {
        kill(&self.paths.iter().map(|(_, path)| &**path).collect::<Vec<_>>())
    }

    pub(crate) fn processes(&self) -> Vec<nix::unistd::Pid> {
        let mut pids: Vec<_> =
            self.paths.iter().flat_map(|(_, path)| tree::processes(path)).collect();
        pids.sort_unstable();
        pids.dedup();
        pids
    }

    /// Kills any remaining processes and removes the cgroup. Succeeds if it does not exist.
    pub(crate) fn delete(&self) -> Result<(), RuntimeError> {
        let deadline = Instant::now() + BUSY_TIMEOUT;
        let mut pause = Duration::from_millis(1);

        for (hierarchy, path) in &self.paths {
            if hierarchy.v2 {
                reservation::release(&hierarchy.mount, path);
            }
            loop {
                match tree::remove(path) {
                    Ok(()) => break,
                    Err(error)
                        if error.kind() == io::ErrorKind::ResourceBusy
                            && Instant::now() < deadline =>
                    {
                        self.kill().map_err(RuntimeError::io("kill cgroup", path))?;
                        if !hierarchy.v2 {
                            // Also kill processes that have left the v2 cgroup.
                            tree::kill_all(path).map_err(RuntimeError::io("kill cgroup", path))?;
                        }
                        // The kernel has no event for "the last process of a group is reaped".
                        std::thread::sleep(pause);
                        pause = (pause * 2).min(Duration::from_millis(50));
                    }
                    Err(source) => return Err(RuntimeError::io("remove cgroup", path)(source)),
                }
            }
        }
        Ok(())
    }
}

fn write(path: &Path, file: &str, value: impl ToString) -> Result<(), RuntimeError> {
    let path = path.join(file);
    fs::write(&path, value.to_string()).map_err(RuntimeError::io("write", &path))
}

/// Returns whether `controller` is available in a v2 cgroup.
fn has_controller(path: &Path, controller: &str) -> bool {
    let all = fs::read_to_string(path.join("cgroup.controllers")).unwrap_or_default();
    all.split_whitespace().any(|name| name == controller)
}

fn open_dir(path: &Path) -> Result<File, RuntimeError> {
    File::open(path).map_err(RuntimeError::io("open cgroup", path))
}

fn attach_program(path: &Path, program: &[u64]) -> Result<(), RuntimeError> {
    let directory = open_dir(path)?;
    crate::sys::attach_device_program(directory.as_fd(), program)
        .map_err(RuntimeError::io("restrict devices of", path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_container_owns_only_children_of_the_outer_cgroup() {
        let cases: &[(&[&str], &[&str], &[&str])] = &[
            (&["v2"], &["v2/p/outer/inner"], &[]),
            (&["blkio", "devices"], &["devices/p/outer/inner"], &["blkio/p/outer"]),
            (
                &["memory", "freezer", "v2"],
                &["freezer/p/outer/inner", "v2/p/outer/inner"],
                &["memory/p/outer"],
            ),
        ];
        let line = |name: &&str| {
            let kind = if *name == "v2" { "cgroup2" } else { "cgroup" };
            format!("1 0 0:1 / /sys/fs/cgroup/{name} rw - {kind} cgroup rw,{name}\n")
        };
        let absolute = |path: &&str| Path::new("/sys/fs/cgroup").join(path);

        for (names, owned, joined) in cases {
            let mounts = MountTable::parse(names.iter().map(line).collect::<String>().as_bytes());
            let cgroups = Cgroups::from_mounts(&mounts, "p").unwrap();
            let nested = cgroups.group("outer", "").nested("inner");

            let paths: Vec<_> = nested.paths.into_iter().map(|(_, path)| path).collect();
            assert_eq!(paths, owned.iter().map(absolute).collect::<Vec<_>>());
            assert_eq!(nested.joined, joined.iter().map(absolute).collect::<Vec<_>>());
        }
    }

    #[test]
    fn requires_a_hierarchy_with_device_control() {
        let ruling = |names: &[&str]| {
            let line = |name: &&str| {
                let kind = if *name == "second" { "cgroup2" } else { "cgroup" };
                format!("1 0 0:1 / /sys/fs/cgroup/{name} rw - {kind} cgroup rw,{name}\n")
            };
            let mounts = MountTable::parse(names.iter().map(line).collect::<String>().as_bytes());
            let found = Cgroups::from_mounts(&mounts, "").ok()?;
            Some(
                found
                    .hierarchies
                    .iter()
                    .map(|hierarchy| hierarchy.controls_devices)
                    .collect::<Vec<_>>(),
            )
        };
        assert_eq!(ruling(&["memory", "devices", "second"]), Some(vec![false, true, false]));
        assert_eq!(ruling(&["memory", "second"]), Some(vec![false, true]));
        assert_eq!(ruling(&["memory"]), None);
    }
}
