//! Control groups: one for each container, below a parent of the agent's own, in whatever
//! hierarchies the host has (cgroups(7)): v2 alone, v1, or v1 with an empty v2 beside it (hybrid).

mod device;
mod limits;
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

pub(crate) use tree::kill;

use crate::error::RuntimeError;
pub use usage::{DeviceUsage, Usage};

/// Which hierarchies the host has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CgroupMode {
    /// One, with all controllers.
    V2,
    /// One for each controller.
    V1,
    /// As v1, and a v2 hierarchy without controllers.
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
    /// A v2 hierarchy that decides on limits. Beside v1 it has at most some odd controller.
    in_charge: bool,
    /// It says which devices can be opened; v2 needs no controller for that.
    rules_devices: bool,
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
/// For deleting a group whose processes are still being reaped.
const BUSY_PATIENCE: Duration = Duration::from_secs(5);
/// For all processes to stand still.
const FREEZE_PATIENCE: Duration = Duration::from_secs(10);

impl Cgroups {
    /// Finds what is mounted. `parent` is the group, from each hierarchy's root, that all
    /// containers' groups are made in.
    pub(crate) fn detect(parent: &str) -> Result<Self, RuntimeError> {
        let mounts =
            MountTable::read().map_err(RuntimeError::io("read", Path::new(MountTable::FILE)))?;
        Self::among(&mounts, parent)
    }

    fn among(mounts: &MountTable, parent: &str) -> Result<Self, RuntimeError> {
        let mut hierarchies: Vec<Hierarchy> =
            mounts.entries().iter().filter_map(hierarchy).collect();
        if hierarchies.is_empty() {
            return Err(RuntimeError::Invalid(
                "no cgroup hierarchy is mounted; mount cgroup2 on /sys/fs/cgroup".to_owned(),
            ));
        }
        // Alone it is, whatever controllers the agent's own part of it has been given.
        let is_alone = hierarchies.iter().all(|hierarchy| hierarchy.v2);
        let has_devices = hierarchies.iter().any(|hierarchy| hierarchy.rules_devices);
        for one in hierarchies.iter_mut().filter(|hierarchy| hierarchy.v2) {
            one.in_charge =
                is_alone || ["memory", "cpu"].iter().any(|name| offers(&one.mount, name));
            one.rules_devices = one.in_charge || !has_devices;
        }
        // Containers would open the host's disks.
        if !hierarchies.iter().any(|hierarchy| hierarchy.rules_devices) {
            return Err(RuntimeError::Invalid(
                "no cgroup hierarchy can keep containers from devices; mount cgroup2, or v1's devices, in /sys/fs/cgroup"
                    .to_owned(),
            ));
        }
        Ok(Self { hierarchies, parent: parent.trim_matches('/').to_owned() })
    }

    pub(crate) fn mode(&self) -> CgroupMode {
        let v1 = self.hierarchies.iter().any(|hierarchy| !hierarchy.v2);
        match (v1, self.hierarchies.iter().any(|hierarchy| hierarchy.v2)) {
            (false, _) => CgroupMode::V2,
            (true, true) => CgroupMode::Hybrid,
            (true, false) => CgroupMode::V1,
        }
    }

    pub(crate) fn hierarchies(&self) -> &[Hierarchy] {
        &self.hierarchies
    }

    /// Makes the container's group in every hierarchy and sets its limits. On an error, nothing
    /// of it remains.
    pub(crate) fn create(
        &self,
        id: &str,
        parent: &str,
        limits: Option<&LinuxResources>,
    ) -> Result<Group, RuntimeError> {
        let group = self.group(id, parent);
        let made = self.make(&group, limits);
        if made.is_err() {
            // The first error tells more than one from cleaning up.
            let _ = group.delete();
        }
        made.map(|()| group)
    }

    fn make(&self, group: &Group, limits: Option<&LinuxResources>) -> Result<(), RuntimeError> {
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

    /// The container's group, which may not exist, in one of somebody else's; empty: in the agent's.
    pub(crate) fn group(&self, id: &str, parent: &str) -> Group {
        let parent = if parent.is_empty() { &self.parent } else { parent.trim_matches('/') };
        let path = |hierarchy: &Hierarchy| hierarchy.mount.join(parent).join(id);
        Group {
            paths: self.hierarchies.iter().map(|one| (one.clone(), path(one))).collect(),
            mode: self.mode(),
        }
    }

    /// The containers that have a group in any hierarchy.
    pub(crate) fn names(&self) -> Vec<String> {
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

    /// Takes the parent away when no container is left in it.
    pub(crate) fn remove_parent(&self) {
        for hierarchy in &self.hierarchies {
            // Not there, or in use by a container: both are fine.
            let _ = fs::remove_dir(hierarchy.mount.join(&self.parent));
        }
    }
}

fn hierarchy(MountEntry { root, place, kind, options, .. }: &MountEntry) -> Option<Hierarchy> {
    // Bind mounts of single groups, as inside containers, are not hierarchies to work in.
    if root != Path::new("/") || !place.starts_with("/sys/fs/cgroup") {
        return None;
    }
    let mount = place.clone();
    match kind.as_str() {
        "cgroup2" => Some(Hierarchy {
            mount,
            controllers: Vec::new(),
            v2: true,
            in_charge: false,
            rules_devices: false,
        }),
        "cgroup" => {
            let controllers = options.split(',').filter(|name| CONTROLLERS.contains(name));
            Some(Hierarchy {
                mount,
                controllers: controllers.map(str::to_owned).collect(),
                v2: false,
                in_charge: false,
                rules_devices: options.split(',').any(|name| name == "devices"),
            })
        }
        _ => None,
    }
}

/// v2 hands controllers down one level at a time; what a level lacks stays unset.
fn enable_controllers(root: &Path, path: &Path) -> Result<(), RuntimeError> {
    let Ok(below) = path.strip_prefix(root) else { return Ok(()) };
    let mut level = root.to_owned();
    for part in below.parent().into_iter().flat_map(Path::components) {
        enable_at(&level);
        level.push(part);
        // Another container's start may make it at the same time.
        fs::create_dir_all(&level).map_err(RuntimeError::io("create cgroup", &level))?;
    }
    enable_at(&level);
    Ok(())
}

fn enable_at(level: &Path) {
    let available = fs::read_to_string(level.join("cgroup.controllers")).unwrap_or_default();
    let names: Vec<String> = available.split_whitespace().map(|name| format!("+{name}")).collect();
    let file = level.join("cgroup.subtree_control");
    match fs::write(&file, names.join(" ")) {
        // A group with processes of its own hands on none but "threaded" ones, and with those the groups below it take
        // no containers any more (cgroups(7), "Thread mode").
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {}
        // One that can't be enabled here only makes limits of its kind fail, which is reported.
        Err(_) => names.iter().for_each(|name| drop(fs::write(&file, name))),
        Ok(()) => {}
    }
}

/// A v1 cpuset starts empty, and takes no process until it has CPUs and memory nodes.
fn inherit_cpuset(root: &Path, path: &Path) -> Result<(), RuntimeError> {
    let Ok(below) = path.strip_prefix(root) else { return Ok(()) };
    let mut level = root.to_owned();
    for part in below.components() {
        let parent = level.clone();
        level.push(part);
        for file in ["cpuset.cpus", "cpuset.mems"] {
            let own = level.join(file);
            let text = fs::read_to_string(&own).map_err(RuntimeError::io("read", &own))?;
            if text.trim().is_empty() {
                let inherited =
                    fs::read(parent.join(file)).map_err(RuntimeError::io("read", &own))?;
                fs::write(&own, inherited).map_err(RuntimeError::io("write", &own))?;
            }
        }
    }
    Ok(())
}

/// A container's group in all hierarchies.
#[derive(Debug, Clone)]
pub(crate) struct Group {
    paths: Vec<(Hierarchy, PathBuf)>,
    mode: CgroupMode,
}

impl Group {
    /// The v1 files through which a process with one thread moves itself, by writing 0. Moving
    /// another process, or a whole one through cgroup.procs, makes the kernel wait for all CPUs.
    pub(crate) fn tasks_files(&self) -> Vec<PathBuf> {
        let v1 = self.paths.iter().filter(|(hierarchy, _)| !hierarchy.v2);
        v1.map(|(_, path)| path.join("tasks")).collect()
    }

    /// The group in the v2 hierarchy, where there is one: processes are cloned into it.
    pub(crate) fn v2(&self) -> Option<PathBuf> {
        self.paths.iter().find(|(hierarchy, _)| hierarchy.v2).map(|(_, path)| path.clone())
    }

    /// The file that counts the processes killed for want of memory.
    pub(crate) fn oom_file(&self) -> Option<PathBuf> {
        self.paths.iter().find_map(|(hierarchy, path)| match hierarchy.v2 {
            true if self.mode == CgroupMode::V2 => Some(path.join("memory.events")),
            false if hierarchy.controllers.iter().any(|name| name == "memory") => {
                Some(path.join("memory.oom_control"))
            }
            _ => None,
        })
    }

    /// Stops or lets go all processes of the group. One that is in a long system call works on until that is over:
    /// where not all stand still in time, none does.
    pub(crate) fn freeze(&self, frozen: bool) -> Result<(), RuntimeError> {
        let Some((file, word, other)) = self.freezer() else {
            let why = "this host has no cgroup freezer: containers can't be paused";
            return Err(RuntimeError::Invalid(why.to_owned()));
        };
        let say = |word| fs::write(&file, word).map_err(RuntimeError::io("write", &file));
        if !frozen {
            return say(other);
        }
        // v2 tells it in another file (kernel's cgroup-v2.rst, "cgroup.freeze").
        let (told, done) = match word {
            "1" => (file.with_file_name("cgroup.events"), "frozen 1"),
            _ => (file.clone(), word),
        };
        let (until, mut pause) = (Instant::now() + FREEZE_PATIENCE, Duration::from_micros(100));
        while Instant::now() < until {
            // Again: v1 can miss a process that has just been made.
            say(word)?;
            if fs::read_to_string(&told).is_ok_and(|text| text.lines().any(|line| line == done)) {
                return Ok(());
            }
            std::thread::sleep(pause);
            pause = (pause * 2).min(Duration::from_millis(50));
        }
        say(other)?;
        let why = "it can't be paused now: one of its processes does not come back from the kernel";
        Err(RuntimeError::Invalid(why.to_owned()))
    }

    pub(crate) fn is_frozen(&self) -> bool {
        let Some((file, word, _)) = self.freezer() else { return false };
        let text = fs::read_to_string(file).unwrap_or_default();
        // v1 says FREEZING until the last process has stopped.
        text.trim() == word || text.trim() == "FREEZING"
    }

    /// The freezer's file, and its words for stopped and running.
    fn freezer(&self) -> Option<(PathBuf, &'static str, &'static str)> {
        self.paths.iter().find_map(|(hierarchy, path)| {
            if hierarchy.controllers.iter().any(|name| name == "freezer") {
                return Some((path.join("freezer.state"), "FROZEN", "THAWED"));
            }
            let alone = hierarchy.v2 && self.mode == CgroupMode::V2;
            alone.then(|| (path.join("cgroup.freeze"), "1", "0"))
        })
    }

    /// Sets further limits.
    pub(crate) fn update(&self, limits: &LinuxResources) -> Result<(), RuntimeError> {
        for (hierarchy, path) in &self.paths {
            limits::set(hierarchy, path, Some(limits))?;
        }
        Ok(())
    }

    /// What its processes use.
    pub(crate) fn usage(&self) -> Usage {
        usage::read(&self.paths)
    }

    /// Kills all that runs in the group, also what is paused.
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

    /// Kills what is left in the group and takes it away; fine when it is not there.
    pub(crate) fn delete(&self) -> Result<(), RuntimeError> {
        let until = Instant::now() + BUSY_PATIENCE;
        let mut pause = Duration::from_millis(1);
        for (hierarchy, path) in &self.paths {
            loop {
                match tree::remove(path) {
                    Ok(()) => break,
                    Err(error)
                        if error.kind() == io::ErrorKind::ResourceBusy
                            && Instant::now() < until =>
                    {
                        self.kill().map_err(RuntimeError::io("kill cgroup", path))?;
                        if !hierarchy.v2 {
                            // What has left the v2 group.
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

/// Whether a v2 group has a controller.
fn offers(path: &Path, controller: &str) -> bool {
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
    fn some_hierarchy_keeps_containers_from_devices() {
        let ruling = |names: &[&str]| {
            let line = |name: &&str| {
                let kind = if *name == "second" { "cgroup2" } else { "cgroup" };
                format!("1 0 0:1 / /sys/fs/cgroup/{name} rw - {kind} cgroup rw,{name}\n")
            };
            let mounts = MountTable::parse(names.iter().map(line).collect::<String>().as_bytes());
            let found = Cgroups::among(&mounts, "").ok()?;
            Some(found.hierarchies.iter().map(|one| one.rules_devices).collect::<Vec<_>>())
        };
        assert_eq!(ruling(&["memory", "devices", "second"]), Some(vec![false, true, false]));
        assert_eq!(ruling(&["memory", "second"]), Some(vec![false, true]));
        assert_eq!(ruling(&["memory"]), None);
    }
}
