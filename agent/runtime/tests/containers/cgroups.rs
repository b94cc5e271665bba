//! Tests for cgroups and resource limits.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use nix::sys::stat::{major, minor};
use shoal_runtime::{CgroupMode, ExecRequest};

use super::BUSYBOX;
use super::fixture::{Fixture, cgroups_named, until};

/// Creates nested cgroups and moves the container's processes into them, as systemd or a container
/// engine would.
pub(super) fn supports_nested_cgroups(fixture: &Fixture) {
    let line = "sleep 600 & sleep 600 & wait";
    fixture.start("nest", fixture.request("nest", &["sh", "-c", line], |_| {}));
    until("the container is running", || fixture.runtime.processes("nest").len() == 3);
    let processes = fixture.runtime.processes("nest");
    for top in cgroups_named(&fixture.parent) {
        let group = top.join("nest");
        let (service, deeper) = (group.join("system.slice/web"), group.join("init.scope/deeper"));
        for dir in [&service, &deeper] {
            fs::create_dir_all(dir).unwrap();
            for file in ["cpuset.cpus", "cpuset.mems"] {
                if group.join("tasks").exists() && group.join(file).exists() {
                    let value = fs::read(group.join(file)).unwrap();
                    fs::write(dir.parent().unwrap().join(file), &value).unwrap();
                    fs::write(dir.join(file), &value).unwrap();
                }
            }
        }
        for (index, process) in processes.iter().enumerate() {
            let dir = if index == 0 { &deeper } else { &service };
            fs::write(dir.join("cgroup.procs"), process.to_string()).unwrap();
        }
        let frozen = service.join("freezer.state");
        if frozen.exists() {
            fs::write(frozen, "FROZEN").unwrap();
        }
        // Once controllers are delegated, the container's top cgroup cannot hold processes.
        let controllers = fs::read_to_string(group.join("cgroup.controllers")).unwrap_or_default();
        for controller in controllers.split_whitespace() {
            fs::write(group.join("cgroup.subtree_control"), format!("+{controller}")).unwrap();
        }
    }
    assert_eq!(
        fixture.runtime.processes("nest"),
        processes,
        "processes in nested cgroups should be listed"
    );
    let request = ExecRequest { args: vec!["true".to_owned()], ..ExecRequest::default() };
    let exec = fixture.runtime.exec("nest", &request).unwrap();
    assert_eq!(exec.exit_code, 0, "{}", String::from_utf8_lossy(&exec.output));
    let start = Instant::now();
    fixture.runtime.delete("nest").unwrap();
    assert!(start.elapsed() < Duration::from_secs(4), "{:?}", start.elapsed());
    let left: Vec<PathBuf> =
        cgroups_named(&fixture.parent).iter().map(|top| top.join("nest")).collect();
    assert!(left.iter().all(|group| !group.exists()), "{left:?}");
}

/// A v2 cgroup that contains processes cannot delegate controllers (cgroups(7), "no internal
/// processes"). Limits then cannot be set, but device filtering needs no controller and must still
/// work.
pub(super) fn device_rules_apply_without_controllers(fixture: &Fixture) {
    if fixture.runtime.cgroup_mode() != CgroupMode::V2 {
        return shoal_prereq::skip("the host has no cgroup v2");
    }
    let parent = format!("{}-taken", fixture.parent);
    let group = Path::new("/sys/fs/cgroup").join(&parent);
    fs::create_dir(&group).unwrap();
    let mut other = Command::new(BUSYBOX).args(["sleep", "600"]).spawn().unwrap();
    fs::write(group.join("cgroup.procs"), other.id().to_string()).unwrap();

    // The block device of the host's root file system.
    let disk = fs::metadata("/").unwrap().dev();
    let line = format!(
        "mknod /tmp/disk b {} {}; head -c 1 /tmp/disk >/tmp/read && echo read",
        major(disk),
        minor(disk)
    );
    let reads = |id: &str, rules: &[&str]| {
        let mut request = fixture.request(id, &["sh", "-c", &line], |options| {
            options.device_rules = rules.iter().map(|&rule| rule.to_owned()).collect();
        });
        request.cgroup_parent.clone_from(&parent);
        fixture.start(id, request);
        fixture.wait(id);
        fixture.runtime.delete(id).unwrap();
        fixture.output(id).contains("read\n")
    };
    let refused = !reads("apart", &[]);
    let allowed = reads("given", &["b *:* rwm"]);
    let mut request =
        fixture.request("limited", &["true"], |options| options.memory_limit = 64 << 20);
    request.cgroup_parent.clone_from(&parent);
    let limited = fixture.runtime.create("limited", request);
    other.kill().unwrap();
    other.wait().unwrap();
    fs::remove_dir(&group).unwrap();
    assert!(refused && allowed, "refused: {refused}, allowed: {allowed}");
    let error = limited.unwrap_err().to_string();
    assert!(error.contains("processes of its own"), "{error}");
}

pub(super) fn swap_limit_matches_docker(fixture: &Fixture) {
    const LIMIT: i64 = 64 << 20;
    for (id, requested, total) in
        [("usual", 0, 2 * LIMIT), ("none", LIMIT, LIMIT), ("more", 3 * LIMIT, 3 * LIMIT)]
    {
        fixture.start(
            id,
            fixture.request(id, &["sleep", "1000"], |options| {
                options.memory_limit = LIMIT;
                options.memory_swap = requested;
            }),
        );
        let read = |file: &str| {
            let files =
                cgroups_named(&fixture.parent).into_iter().map(|top| top.join(id).join(file));
            let text = files.filter_map(|file| fs::read_to_string(file).ok()).next()?;
            text.trim().parse::<i64>().ok()
        };
        let set = match fixture.runtime.cgroup_mode() {
            CgroupMode::V2 => read("memory.swap.max").map(|swap| swap + LIMIT),
            CgroupMode::V1 | CgroupMode::Hybrid => read("memory.memsw.limit_in_bytes"),
        };
        // The file is missing on kernels without swap support.
        assert!(set.is_none_or(|set| set == total), "{id}: {set:?}");
    }
}

/// The kernel limits PTYs per host and pending signals per user, and the container's root user
/// shares its UID with host root.
pub(super) fn limits_ptys_and_pending_signals(fixture: &Fixture) {
    let (code, output) =
        fixture.sh("grep devpts /proc/mounts; grep 'pending signals' /proc/self/limits", |_| {});
    assert!(code == 0 && output.contains("max=512"), "{output}");
    let limits = fs::read_to_string("/proc/self/limits").unwrap();
    let hard = |text: &str| {
        let line = text.lines().find(|line| line.contains("pending signals")).unwrap();
        line.split_whitespace().nth(4).unwrap().parse::<u64>().unwrap()
    };
    assert_eq!(hard(&output), hard(&limits) / 4);
}
