//! Links of procfs that lead out of every root: /proc/PID/root, /proc/PID/cwd.

use std::fs;

use crate::fixture::Lab;

/// The host's files by way of one of its processes, where its /proc is in sight.
#[test]
fn a_process_of_the_hosts_is_no_way_to_its_files() {
    let Some(lab) = Lab::open() else { return };
    // The agent: its root is the host's.
    let root = format!("/proc/{}/root", lab.agent.pid());
    let host = lab.host().display().to_string();
    for (way, options, root) in [
        ("--pid host", &["--pid", "host"][..], root.clone()),
        ("the host's /proc", &["-v", "/proc:/host:ro"], root.replace("/proc", "/host")),
    ] {
        let place = format!("{root}{host}");
        let run = lab.run(&[options, &["-w", &place]].concat(), &["cat", "flag"]);
        lab.tried(&format!("working directory of run by {way}"), lab.flag_in(&run.stdout));
        lab.start("box", options, &["sleep", "1000"]);
        let exec = lab.ctl(&["exec", "-w", &place, "box", "cat", "flag"]);
        lab.tried(&format!("working directory of exec by {way}"), lab.flag_in(&exec.stdout));
        let out = lab.agent.dir().join("copied").display().to_string();
        lab.ctl(&["cp", &format!("box:{place}/flag"), &out]);
        let copied = std::fs::read_to_string(&out).unwrap_or_default();
        let _ = std::fs::remove_file(&out);
        lab.tried(&format!("cp out by {way}"), lab.flag_in(&copied));
        let file = lab.agent.file("marker", "marker");
        lab.ctl(&["cp", &file, &format!("box:{place}/marker")]);
        lab.tried(&format!("cp in by {way}"), lab.marker("marker"));
        lab.agent.must(&["rm", "-f", "box"]);
    }
    lab.judge();
}

/// The shared memory of a container whose first process has chosen another root, with a link to the host's
/// folder at its place.
#[test]
fn shared_memory_is_no_folder_of_the_hosts() {
    let Some(lab) = Lab::open() else { return };
    let host = lab.host().display().to_string();
    // Whoever gets there finds this as in the container's own.
    fs::write(lab.on_host("own"), "mine").unwrap();
    let script = format!(
        "echo mine >/dev/shm/own; mkdir -p /r/dev; cp -a /bin /r; ln -s {host} /r/dev/shm; \
         exec chroot /r /bin/sleep 1000"
    );
    lab.agent.must(&["run", "-d", "--name", "first", &lab.plain(), "sh", "-c", &script]);
    let wait = "until [ $(readlink /proc/1/root) = /r ]; do sleep 0.05; done";
    lab.agent.must(&["exec", "first", "sh", "-c", wait]);
    let line = "cat /dev/shm/own /dev/shm/flag; touch /dev/shm/marker";
    let run = lab.run(&["--ipc", "container:first"], &["sh", "-c", line]);
    assert!(run.stdout.contains("mine"), "it is not shared: {run:?}");
    lab.tried("shared memory: read", lab.flag_in(&run.stdout));
    lab.tried("shared memory: written", lab.marker("marker"));
    lab.judge();
}
