//! Real-time signals: they have numbers and no names, and images stop by them (`STOPSIGNAL SIGRTMIN+3`).

use shoal_runtime::Namespace;

use super::fixture::{Fixture, until};
use super::path_escapes::exec;

pub(super) fn those_without_a_name_end_as_others(fixture: &Fixture) {
    // The first process of a pid namespace is spared what it has no handler for.
    let mut request = fixture.request("box", &["sleep", "1000"], |_| {});
    request.namespaces.pid = Namespace::Host;
    fixture.start("box", request);
    assert_eq!(exec(fixture, "box", "", "kill -35 $$").0, 163);
    fixture.runtime.signal("box", 37).unwrap();
    let exit = fixture.wait("box");
    assert_eq!((exit.code, exit.signal), (165, Some(37)));
}

pub(super) fn those_without_a_name_reach_the_command(fixture: &Fixture) {
    // Under an init, which outlives a stranger's end by one.
    let line = "trap 'echo told; exit 5' 37; sh -c 'sh -c \"kill -35 \\$\\$\" & sleep 0.1'; \
                echo up; while :; do sleep 0.05; done";
    let mut request = fixture.request("box", &["sh", "-c", line], |_| {});
    request.init = true;
    fixture.start("box", request);
    until("it runs", || fixture.output("box").contains("up"));
    fixture.runtime.signal("box", 37).unwrap();
    assert_eq!(fixture.wait("box").code, 5);
    assert!(fixture.output("box").contains("told"));
}
