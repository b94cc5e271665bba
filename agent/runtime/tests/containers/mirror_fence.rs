//! Tests the watchdog of mirrored volumes. A regular file stands in for `/proc/drbd`.

use std::fs;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use shoal_runtime::{MirrorDevices, RuntimeError};

use crate::fixture::{Fixture, until};

const ID: &str = "mirrored";

pub(crate) fn suspended_mirror_freezes_container(fixture: &Fixture) {
    let (runtime, dir) = (&fixture.runtime, tempfile::tempdir().unwrap());
    let status_file = dir.path().join("drbd");
    let devices = MirrorDevices { status_file, minors: vec![7], grace_period: Duration::ZERO };
    let set = |role: &str, io: char| {
        let line = format!(" 7: cs:StandAlone ro:{role}/Unknown ds:UpToDate/DUnknown   {io}-----");
        shoal_files::atomic::replace_unsynced(&devices.status_file, line.as_bytes()).unwrap();
    };
    let suspend = || {
        set("Primary", 's');
        until("the container is fenced", || runtime.is_fenced(ID) && runtime.is_paused(ID));
    };
    set("Primary", 'r');
    fixture.start(ID, fixture.request(ID, &["sleep", "1000"], |_| {}));
    runtime.watch_mirrors(ID, &devices).unwrap();

    suspend();
    assert!(matches!(runtime.pause(ID, true), Err(RuntimeError::Fenced)));
    kill(watchdog(runtime.processes(ID)[0]), Signal::SIGKILL).unwrap();
    set("Primary", 'r');
    until("a new watchdog thaws the container", || !runtime.is_paused(ID));

    runtime.pause(ID, true).unwrap();
    suspend();
    set("Primary", 'r');
    until("the fence ends", || !runtime.is_fenced(ID));
    assert!(runtime.is_paused(ID), "the end of the fence also ended the pause");

    suspend();
    runtime.pause(ID, false).unwrap();
    assert!(runtime.is_paused(ID), "the end of the pause also ended the fence");
    set("Primary", 'r');
    until("the container is thawed", || !runtime.is_paused(ID));

    suspend();
    set("Secondary", 'r');
    assert_eq!(fixture.wait(ID).signal, Some(Signal::SIGKILL as i32));
    runtime.delete(ID).unwrap();
}

/// Returns the other child of the shim of `init`.
fn watchdog(init: i32) -> Pid {
    let parent = |pid: i32| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        status.lines().find(|line| line.starts_with("PPid:")).map(str::to_owned)
    };
    let shim = Some(parent(init).unwrap());
    let entries = fs::read_dir("/proc").unwrap().flatten();
    let mut pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    Pid::from_raw(pids.find(|pid| *pid != init && parent(*pid) == shim).unwrap())
}
