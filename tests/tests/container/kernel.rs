//! Tests for kernel features in containers: cgroups, swap, mount propagation and TUN/TAP devices.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use shoal_tests::{Agent, MountGuard, cgroup, serial_guard, skip};

use super::{inspect, run, start};

/// Starts the container `box` and returns its ID and init PID.
fn start_sleeper(agent: &Agent, options: &[&str]) -> (String, u64) {
    let args = [&["run", "-d", "--name", "box"], options, &["busybox", "sleep", "1000"]];
    let id = agent.must(&args.concat()).trim().to_owned();
    (id, inspect(agent, "box")["summary"]["state"]["pid"].as_u64().unwrap())
}

#[test]
fn nested_cgroups_allow_exec_and_are_removed() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let (id, pid) = start_sleeper(&agent, &[]);
    let groups = agent.cgroups().into_iter().map(|all| all.join(&id));
    // Skip the v1 cpuset hierarchy, where a new cgroup has no CPUs.
    let accepts_processes =
        |group: &PathBuf| group.exists() && !group.join("cpuset.effective_cpus").exists();
    let groups: Vec<_> = groups.filter(accepts_processes).collect();
    assert!(!groups.is_empty());
    // Mimic systemd. In cgroup v2, a cgroup that delegates controllers cannot contain processes.
    for group in &groups {
        fs::create_dir_all(group.join("init.scope/deeper")).unwrap();
        fs::write(group.join("init.scope/cgroup.procs"), pid.to_string()).unwrap();
        let controllers = fs::read_to_string(group.join("cgroup.controllers")).unwrap_or_default();
        for controller in controllers.split_whitespace() {
            fs::write(group.join("cgroup.subtree_control"), format!("+{controller}")).unwrap();
        }
    }
    agent.must(&["exec", "box", "true"]);
    agent.must(&["rm", "-f", "box"]);
    let left = || groups.iter().filter(|group| group.exists()).collect::<Vec<_>>();
    shoal_tests::until("the container's cgroups are removed", left, Vec::is_empty);
}

#[test]
fn swap_limit_defaults_to_memory_limit() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let (_, pid) = start_sleeper(&agent, &["-m", "50m"]);
    let limit = cgroup::limit(pid, "memory", "memory.memsw.limit_in_bytes", "memory.swap.max");
    assert_eq!(limit.parse(), Ok(if cgroup::is_v2() { 50 << 20 } else { 100 << 20 }));
}

#[test]
fn honors_mount_propagation_modes() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let mount = |args: &[&str], at: &Path| {
        fs::create_dir_all(at).unwrap();
        assert!(Command::new("mount").args(args).arg(at).status().unwrap().success());
    };
    let shared = MountGuard(agent.dir().join("shared"));
    mount(&["-t", "tmpfs", "none"], &shared.0);
    mount(&["--make-shared"], &shared.0);
    let [private, slave, both] = ["rprivate", "rslave", "rshared"]
        .map(|mode| format!("-v{}:/{mode}:{mode}", shared.0.display()));
    start_sleeper(&agent, &["--privileged", &private, &slave, &both]);
    mount(&["-t", "tmpfs", "none"], &shared.0.join("hosts"));
    fs::write(shared.0.join("hosts/file"), "").unwrap();
    let script = "echo /r*/hosts/file; for how in rprivate rslave rshared; do \
                  mkdir /$how/$how && mount -t tmpfs none /$how/$how && touch /$how/$how/file; done";
    let seen = agent.must(&["exec", "box", "sh", "-c", script]);
    assert_eq!(seen, "/rshared/hosts/file /rslave/hosts/file\n");
    let seen =
        ["rprivate", "rslave", "rshared"].map(|mode| shared.0.join(mode).join("file").exists());
    assert_eq!(seen, [false, false, true]);
}

#[test]
fn net_admin_allows_creating_tap_devices() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let script = "mkdir -p /dev/net && mknod /dev/net/tun c 10 200 && tunctl -t tap0";
    run(&start(), &["--cap-add", "NET_ADMIN", "busybox", "sh", "-c", script]);
}
