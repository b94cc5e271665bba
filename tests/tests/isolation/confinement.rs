//! Tests the default kernel confinement of containers and execs.

use std::fs;
use std::path::Path;

use serde_json::json;

use super::fixture::Lab;

#[path = "../../../agent/runtime/tests/containers/syscall_probes.rs"]
mod syscall_probes;

#[test]
#[cfg_attr(not(target_arch = "x86_64"), ignore = "the test binaries require x86")]
fn filters_32bit_and_64bit_syscalls() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let image = lab.image("calls", json!({}), syscall_probes::write);
    syscall_probes::check(&lab.agent.must(&[
        "run",
        "--rm",
        &image,
        "sh",
        "-c",
        syscall_probes::RUN_ALL_SCRIPT,
    ]));
    lab.agent.must(&["run", "-d", "--name", "box", &image, "sleep", "1000"]);
    syscall_probes::check(&lab.agent.must(&[
        "exec",
        "box",
        "sh",
        "-c",
        syscall_probes::RUN_ALL_SCRIPT,
    ]));
}

/// Checks only the features that the host has.
#[test]
fn masks_powercap_and_enforces_apparmor() {
    const POWERCAP: &str = "/sys/devices/virtual/powercap";
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let mounts = lab.run(&[], &["cat", "/proc/mounts"]).stdout;
    for hidden in [POWERCAP, "/sys/firmware"].into_iter().filter(|path| Path::new(path).exists()) {
        assert!(mounts.contains(&format!(" {hidden} tmpfs ro")), "{hidden}: {mounts}");
    }
    let is_on = fs::read("/sys/module/apparmor/parameters/enabled").is_ok_and(|on| on == b"Y\n");
    if is_on && Path::new("/usr/sbin/apparmor_parser").exists() {
        let profile = lab.run(&[], &["cat", "/proc/self/attr/current"]).stdout;
        assert_eq!(profile.trim(), "shoal-default (enforce)");
    }
}
