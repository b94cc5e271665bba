//! Tests for stalls on an overloaded host. A stalled agent must not cause a container to exit or
//! appear to have exited. A hung shim must not prevent killing its container.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::thread;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use shoal_runtime::ContainerState;

use super::fixture::{Fixture, shims_in};

/// An encoded wait request with an empty payload.
const WAIT: &[u8] = b"W\0\0\0\0";

pub(super) fn slow_request_does_not_block_other_clients(fixture: &Fixture) {
    fixture.start("box", fixture.request("box", &["sleep", "1000"], |_| {}));
    let mut slow = UnixStream::connect(fixture.dir.path().join("run/box/shim.sock")).unwrap();
    slow.write_all(&WAIT[..2]).unwrap();
    // The shim keeps serving other clients.
    let state = fixture.runtime.state("box").unwrap();
    assert!(matches!(state, ContainerState::Running { .. }), "{state:?}");
    slow.write_all(&WAIT[2..]).unwrap();
    fixture.runtime.signal("box", Signal::SIGKILL as i32).unwrap();
    let mut response = Vec::new();
    slow.read_to_end(&mut response).unwrap();
    assert_eq!(response.first(), Some(&0), "{response:?}");
    assert_eq!(fixture.wait("box").code, 137);
}

pub(super) fn dropped_shim_connection_is_not_an_exit(fixture: &Fixture) {
    fixture.start("box", fixture.request("box", &["sh", "-c", "exit 7"], |_| {}));
    assert_eq!(fixture.wait("box").code, 7);
    let run = fixture.dir.path().join("run");
    let record = fs::read(run.join("box/exit")).unwrap();
    // A fake shim that drops the first wait connection and records an exit on the second.
    let other = run.join("other");
    fs::create_dir(&other).unwrap();
    let listener = UnixListener::bind(other.join("shim.sock")).unwrap();
    let shim = thread::spawn(move || {
        let mut request = [0; WAIT.len()];
        for end in [false, true] {
            // Skip liveness probes, which connect without sending a request.
            let next = || listener.accept().unwrap().0;
            let mut connection = next();
            while connection.read_exact(&mut request).is_err() {
                connection = next();
            }
            assert_eq!(request, WAIT);
            if end {
                fs::write(other.join("exit"), &record).unwrap();
            }
        }
    });
    assert_eq!(fixture.wait("other").code, 7);
    shim.join().unwrap();
}

pub(super) fn hung_shim_does_not_block_kill(fixture: &Fixture) {
    fixture.start("box", fixture.request("box", &["sleep", "1000"], |_| {}));
    let [shim] = shims_in(fixture.dir.path())[..] else { panic!("expected exactly one shim") };
    kill(Pid::from_raw(shim as i32), Signal::SIGSTOP).unwrap();
    fixture.runtime.kill_all("box").unwrap();
    let ended = fixture.tokio.block_on(async {
        tokio::time::timeout(Duration::from_secs(5), fixture.runtime.wait("box")).await
    });
    assert_eq!(
        ended.expect("wait should return").unwrap(),
        None,
        "the exit status should be unknown"
    );
    assert!(shims_in(fixture.dir.path()).is_empty());
}

pub(super) fn kill_racing_with_delete_succeeds(fixture: &Fixture) {
    let runtime = &fixture.runtime;
    for _ in 0..20 {
        fixture.start("box", fixture.request("box", &["sleep", "1000"], |_| {}));
        thread::scope(|scope| {
            // Each delete starts with a kill. Stagger them so that some kills race with the end of
            // the first delete.
            for _ in (0..100).take_while(|_| runtime.exists("box")) {
                scope.spawn(|| runtime.delete("box").unwrap());
                thread::yield_now();
            }
        });
    }
}
