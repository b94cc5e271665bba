//! Attacks through procfs magic links, such as /proc/PID/root and /proc/PID/cwd, which can point
//! outside any rootfs.

use std::fs;

use super::fixture::Lab;

/// Tries to reach host files through a host process when the host's /proc is visible.
#[test]
fn magic_links_do_not_expose_host_files() {
    let Some(lab) = Lab::open() else { return };
    // The agent's root directory is the host's.
    let root = format!("/proc/{}/root", lab.agent.pid());
    let host = lab.host().display().to_string();
    for (vector, options, root) in [
        ("--pid host", &["--pid", "host"][..], root.clone()),
        ("the host's /proc", &["-v", "/proc:/host:ro"], root.replace("/proc", "/host")),
    ] {
        let path = format!("{root}{host}");
        let run = lab.run(&[options, &["-w", &path]].concat(), &["cat", "flag"]);
        lab.record(&format!("run working directory via {vector}"), lab.flag_in(&run.stdout));
        lab.start("box", options, &["sleep", "1000"]);
        let exec = lab.ctl(&["exec", "-w", &path, "box", "cat", "flag"]);
        lab.record(&format!("exec working directory via {vector}"), lab.flag_in(&exec.stdout));
        let out = lab.agent.dir().join("copied").display().to_string();
        lab.ctl(&["cp", &format!("box:{path}/flag"), &out]);
        let copied = std::fs::read_to_string(&out).unwrap_or_default();
        let _ = std::fs::remove_file(&out);
        lab.record(&format!("cp out via {vector}"), lab.flag_in(&copied));
        let file = lab.agent.file("marker", "marker");
        lab.ctl(&["cp", &file, &format!("box:{path}/marker")]);
        lab.record(&format!("cp in via {vector}"), lab.marker("marker"));
        lab.agent.must(&["rm", "-f", "box"]);
    }
    lab.assert_outcomes();
}

/// Joins the IPC namespace of a container whose init has chrooted into a tree where /dev/shm is a
/// symlink to a host directory.
#[test]
fn shared_dev_shm_cannot_resolve_to_host_dir() {
    let Some(lab) = Lab::open() else { return };
    let host = lab.host().display().to_string();
    // Put the same file on the host so that the sharing check also passes when the attack succeeds.
    fs::write(lab.on_host("own"), "mine").unwrap();
    let script = format!(
        "echo mine >/dev/shm/own; mkdir -p /r/dev; cp -a /bin /r; ln -s {host} /r/dev/shm; \
         exec chroot /r /bin/sleep 1000"
    );
    lab.agent.must(&["run", "-d", "--name", "first", &lab.base_image(), "sh", "-c", &script]);
    let wait = "until [ $(readlink /proc/1/root) = /r ]; do sleep 0.05; done";
    lab.agent.must(&["exec", "first", "sh", "-c", wait]);
    let line = "cat /dev/shm/own /dev/shm/flag; touch /dev/shm/marker";
    let run = lab.run(&["--ipc", "container:first"], &["sh", "-c", line]);
    assert!(run.stdout.contains("mine"), "/dev/shm is not shared: {run:?}");
    lab.record("host read via shared /dev/shm", lab.flag_in(&run.stdout));
    lab.record("host write via shared /dev/shm", lab.marker("marker"));
    lab.assert_outcomes();
}
