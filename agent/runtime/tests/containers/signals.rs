//! Tests for real-time signals, which some images use as their stop signal
//! (`STOPSIGNAL SIGRTMIN+3`).

use shoal_runtime::Namespace;

use super::fixture::{Fixture, until};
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
