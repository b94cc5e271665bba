//! The `journald` log driver with the real systemd-journald.

use std::process::{Child, Command};

use shoal_tests::{Agent, Output, serial_guard, skip, until};

const LINES: usize = 5000;

/// A journald in the node's own mount namespace.
struct Journald(Child);

impl Journald {
    /// Hides the machine's journal from the node, and starts another.
    fn start(agent: &Agent) -> Self {
        let script = "mkdir -p /run/systemd /run/log /var/log
            for dir in /run/systemd /run/log /var/log; do mount -t tmpfs tmpfs $dir; done
            mkdir /run/systemd/journald.conf.d
            printf '[Journal]\\nReadKMsg=no\\nAudit=\\nRateLimitBurst=0\\n' \
                >/run/systemd/journald.conf.d/test.conf
            [ -s /etc/machine-id ] || { printf '%032d\\n' 1 >/srv/id; mount --bind /srv/id /etc/machine-id; }
            exec /lib/systemd/systemd-journald";
        let process = Self(agent.on_node("sh").args(["-ec", script]).spawn().unwrap());
        let listens = || {
            let test = "mountpoint -q /run/systemd && test -S /run/systemd/journal/socket";
            agent.on_node("sh").args(["-c", test]).status().unwrap().success()
        };
        until("journald listens", listens, |listens| *listens);
        process
    }

    fn signal(&self, signal: &str) {
        let id = self.0.id().to_string();
        assert!(Command::new("kill").args([signal, &id]).status().unwrap().success());
    }
}

impl Drop for Journald {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[test]
#[ignore = "make acceptance"]
fn burst_arrives_complete_although_the_journal_stalls() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let mut agent = Agent::prepare();
    agent.separate_files();
    let journald = Journald::start(&agent);
    agent.restart();
    agent.import_busybox();
    let entries = |filter: &str| {
        let mut journalctl = agent.on_node("journalctl");
        Output::of(journalctl.args(["-q", "-o", "cat"]).args(filter.split(' '))).stdout
    };

    journald.signal("-STOP");
    let options = "run --name burst --label team=a --log-driver journald --log-opt labels=team \
                   --log-opt tag=shop busybox sh -c";
    let script = format!("seq {LINES}; echo failed >&2");
    agent.must(&Vec::from_iter(options.split(' ').chain([script.as_str()])));
    agent.must(&["rm", "burst"]);
    journald.signal("-CONT");

    let count = || entries("CONTAINER_NAME=burst").lines().count();
    until("the journal has all lines", count, |count| *count > LINES);
    let expected: String = (1..=LINES).map(|number| format!("{number}\n")).collect();
    assert!(entries("-t shop PRIORITY=6 TEAM=a") == expected);
    assert_eq!(entries("-t shop PRIORITY=3"), "failed\n");
}
