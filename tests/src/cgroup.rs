//! Reads a process's cgroup settings on both cgroup v1 and v2.

use std::fs;
use std::path::Path;

/// Returns whether the host uses only cgroup v2.
#[must_use]
pub fn is_v2() -> bool {
    Path::new("/sys/fs/cgroup/cgroup.controllers").exists()
}

/// Returns whether the kernel supports memory reservations. On cgroup v1, newer kernels accept the
/// setting but ignore it.
#[must_use]
pub fn reserves_memory() -> bool {
    const BYTES: &str = "33554432";
    if is_v2() {
        return true;
    }
    let group = tempfile::Builder::new().prefix("shoal-test-").tempdir_in("/sys/fs/cgroup/memory");
    let group = group.unwrap().keep();
    let file = group.join("memory.soft_limit_in_bytes");
    let stored = fs::write(&file, BYTES).and_then(|()| fs::read_to_string(&file));
    fs::remove_dir(group).unwrap();
    stored.is_ok_and(|stored| stored.trim() == BYTES)
}

/// Reads a control file from the process's cgroup: `v1` if `controller` is mounted as cgroup v1,
/// otherwise `v2`.
#[must_use]
pub fn limit(pid: u64, controller: &str, v1: &str, v2: &str) -> String {
    let text = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap();
    let groups = text.lines().map(|line| line.splitn(3, ':').collect::<Vec<_>>());
    let cgroup_path = |name: &str| {
        let has_controller = |group: &Vec<&str>| group[1].split(',').any(|listed| listed == name);
        groups.clone().find(has_controller).map(|group| group[2].trim_start_matches('/').to_owned())
    };
    let root = Path::new("/sys/fs/cgroup");
    let path = match cgroup_path(controller) {
        Some(path) => root.join(controller).join(path).join(v1),
        None => root.join(cgroup_path("").unwrap()).join(v2),
    };
    fs::read_to_string(&path)
        .unwrap_or_else(|error| panic!("{}: {error}", path.display()))
        .trim()
        .to_owned()
}
