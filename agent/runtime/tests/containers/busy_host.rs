//! On a busy host the agent may not run for seconds. No container ends by it, nor seems to have. A shim that does
//! not run at all keeps nobody from ending its container.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::thread;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use shoal_runtime::ContainerState;

use super::fixture::{Fixture, shims_in};

/// A request to wait for the end, without a payload.
const WAIT: &[u8] = b"W\0\0\0\0";

pub(super) fn a_request_may_come_slowly_and_holds_nobody_up(fixture: &Fixture) {
    fixture.start("box", fixture.request("box", &["sleep", "1000"], |_| {}));
    let mut slow = UnixStream::connect(fixture.dir.path().join("run/box/shim.sock")).unwrap();
    slow.write_all(&WAIT[..2]).unwrap();
    // The others are answered meanwhile.
    let state = fixture.runtime.state("box").unwrap();
    assert!(matches!(state, ContainerState::Running { .. }), "{state:?}");
    slow.write_all(&WAIT[2..]).unwrap();
    fixture.runtime.signal("box", Signal::SIGKILL as i32).unwrap();
    let mut answer = Vec::new();
    slow.read_to_end(&mut answer).unwrap();
    assert_eq!(answer.first(), Some(&0), "{answer:?}");
    assert_eq!(fixture.wait("box").code, 137);
}

pub(super) fn a_connection_that_is_cut_is_no_end(fixture: &Fixture) {
    fixture.start("box", fixture.request("box", &["sh", "-c", "exit 7"], |_| {}));
    assert_eq!(fixture.wait("box").code, 7);
    let run = fixture.dir.path().join("run");
    let record = fs::read(run.join("box/exit")).unwrap();
    // The shim of another, which cuts the first who waits, and ends with the second.
    let other = run.join("other");
    fs::create_dir(&other).unwrap();
    let listener = UnixListener::bind(other.join("shim.sock")).unwrap();
    let shim = thread::spawn(move || {
        let mut request = [0; WAIT.len()];
        for end in [false, true] {
            // Some only look whether it is there.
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

pub(super) fn a_shim_that_hangs_is_no_hindrance_to_an_end(fixture: &Fixture) {
    fixture.start("box", fixture.request("box", &["sleep", "1000"], |_| {}));
    let [shim] = shims_in(fixture.dir.path())[..] else { panic!("it has one shim") };
    kill(Pid::from_raw(shim as i32), Signal::SIGSTOP).unwrap();
    fixture.runtime.kill_all("box").unwrap();
    let ended = fixture.tokio.block_on(async {
        tokio::time::timeout(Duration::from_secs(5), fixture.runtime.wait("box")).await
    });
    assert_eq!(ended.expect("it is over").unwrap(), None, "nobody knows how it has ended");
    assert!(shims_in(fixture.dir.path()).is_empty());
}

pub(super) fn a_kill_that_the_removal_overtakes_has_worked(fixture: &Fixture) {
    let runtime = &fixture.runtime;
    for _ in 0..20 {
        fixture.start("box", fixture.request("box", &["sleep", "1000"], |_| {}));
        thread::scope(|scope| {
            // Each begins with a kill. One after the other, so that some do while the first is nearly done.
            for _ in (0..100).take_while(|_| runtime.exists("box")) {
                scope.spawn(|| runtime.delete("box").unwrap());
                thread::yield_now();
            }
        });
    }
}
