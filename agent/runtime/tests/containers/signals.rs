//! Tests for signals to the runtime's processes, and for real-time signals, which some images use as
//! their stop signal (`STOPSIGNAL SIGRTMIN+3`).

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use shoal_runtime::Namespace;

use super::fixture::{Fixture, shims_in, until};
use super::path_escapes::exec;

pub(super) fn realtime_signal_sets_exit_code(fixture: &Fixture) {
    // Use the host's PID namespace, because PID 1 ignores signals that it has no handler for.
    let mut request = fixture.request("box", &["sleep", "1000"], |_| {});
    request.namespaces.pid = Namespace::Host;
    fixture.start("box", request);
    assert_eq!(exec(fixture, "box", "", "kill -35 $$").0, 163);
    fixture.runtime.signal("box", 37).unwrap();
    let exit = fixture.wait("box");
    assert_eq!((exit.code, exit.signal), (165, Some(37)));
}

pub(super) fn init_forwards_realtime_signals(fixture: &Fixture) {
    // The init process must also survive another process being killed by a real-time signal.
    let line = "trap 'echo told; exit 5' 37; sh -c 'sh -c \"kill -35 \\$\\$\" & sleep 0.1'; \
                echo up; while :; do sleep 0.05; done";
    let mut request = fixture.request("box", &["sh", "-c", line], |_| {});
    request.init = true;
    fixture.start("box", request);
    until("the container is running", || fixture.output("box").contains("up"));
    fixture.runtime.signal("box", 37).unwrap();
    assert_eq!(fixture.wait("box").code, 5);
    assert!(fixture.output("box").contains("told"));
}

pub(super) fn killed_fork_server_is_replaced_and_shims_survive(fixture: &Fixture) {
    fixture.start("box", fixture.request("box", &["sleep", "1000"], |_| {}));
    let shim = shims_in(fixture.dir.path())[0];
    let parent = || {
        let stat = std::fs::read_to_string(format!("/proc/{shim}/stat")).unwrap();
        stat.split(' ').nth(3).unwrap().parse::<i32>().unwrap()
    };
    let server = parent();
    assert_eq!(std::fs::read_to_string(format!("/proc/{server}/comm")).unwrap(), "shoal-shim\n");
    kill(Pid::from_raw(server), Signal::SIGKILL).unwrap();
    until("the fork server has exited", || parent() != server);
    assert_eq!(fixture.sh("exit 3", |_| {}).0, 3);
    assert_eq!(exec(fixture, "box", "", "exit 4").0, 4);
}
