//! OOM kills that a container survives.

use std::time::Duration;

use shoal_runtime::OomCounter;

use super::fixture::{Fixture, until};

const LIMIT: u64 = 32 << 20;
/// Starts a worker that exceeds the limit at each SIGUSR1.
const SERVER: &str = "trap 'dd if=/dev/zero of=/dev/null bs=200M count=1; echo ended' USR1; \
                      echo ready; while :; do sleep 0.1; done";

pub(super) fn kills_of_workers_are_notified_and_counted(fixture: &Fixture) {
    let runtime = &fixture.runtime;
    let request = fixture
        .request("workers", &["sh", "-c", SERVER], |options| options.memory_limit = 32 << 20);
    fixture.start("workers", request);
    until("the trap is set", || fixture.output("workers").contains("ready"));
    let events = fixture.tokio.block_on(async { runtime.oom_events("workers") }).unwrap();
    let is_notified = |timeout| {
        fixture.tokio.block_on(async { tokio::time::timeout(timeout, events.next()).await.is_ok() })
    };

    for kills in 1..=2 {
        // Earlier notifications must come to an end, or an idle container would keep the agent busy.
        until("the notifications end", || !is_notified(Duration::from_millis(100)));
        runtime.signal("workers", libc::SIGUSR1).unwrap();
        assert!(is_notified(Duration::from_secs(20)), "{}", fixture.output("workers"));
        let ended = || fixture.output("workers").matches("ended").count() as u64;
        until("the worker has ended", || ended() == kills);

        let expected = OomCounter { kills, memory_limit: LIMIT, has_reached_limit: true };
        assert_eq!(runtime.oom_counter("workers"), expected);
        assert_eq!(runtime.usage("workers").oom_kills, kills);
        assert!(!runtime.has_dying_process("workers") && !runtime.has_sent_sigkill("workers"));
    }

    runtime.kill_all("workers").unwrap();
    assert_eq!(fixture.wait("workers").code, 137);
    assert!(runtime.has_sent_sigkill("workers"));
    assert_eq!(runtime.oom_counter("workers").kills, 2);
}
