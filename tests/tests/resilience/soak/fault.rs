//! The faults. Only one is active at a time, and none destroys a disk.

use std::thread::sleep;
use std::time::Duration;

use super::alerts::MAX_SILENT_SECONDS;
use super::data::query;
use super::journal::now;
use super::lab::{Lab, host_number};
use super::{NEVER_KILLED, NODES};

/// The victims whose node is looked up when the fault strikes.
pub(super) const ROLES: [&str; 2] = ["leader", "database"];
/// Exceeds [`MAX_SILENT_SECONDS`].
const LONG_OUTAGE: Duration = Duration::from_secs(125);

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum FaultKind {
    KillAgent,
    RestartAgent,
    KillContainers,
    /// Loses everything that has not reached the node's disk.
    CutPower,
    Partition,
    IsolateDatabase,
    /// Makes every write fail, while all tasks pass their health checks.
    RejectWrites,
}

impl FaultKind {
    pub(super) fn stops_agent(self) -> bool {
        matches!(self, Self::KillAgent | Self::RestartAgent | Self::CutPower)
    }

    /// Returns whether the fault keeps the site down for [`LONG_OUTAGE`].
    pub(super) fn is_long_outage(self) -> bool {
        matches!(self, Self::IsolateDatabase | Self::RejectWrites)
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Fault {
    pub(super) kind: FaultKind,
    /// The name of a node, or one of [`ROLES`].
    pub(super) victim: &'static str,
    /// Time from the start of the command to the fault.
    pub(super) delay: Duration,
    pub(super) length: Duration,
}

impl Fault {
    /// Causes the fault, and returns when it is over.
    pub(super) fn inject(mut self, lab: &mut Lab) {
        if self.kind.is_long_outage() {
            (self.victim, self.length) = ("database", LONG_OUTAGE);
        } else {
            sleep(self.delay);
        }
        let node = match self.victim {
            "database" => lab.database_node(),
            "leader" => lab.cluster.leader(lab.manager()).expect("there should be a leader"),
            name => NODES.iter().position(|node| *node == name).unwrap(),
        };
        if self.kind.stops_agent() && NEVER_KILLED.contains(&node) {
            self.kind = FaultKind::Partition;
        }
        if ROLES.contains(&self.victim) {
            eprintln!("        {:?} on {}", self.kind, NODES[node]);
        }
        let (Self { kind, length, .. }, started) = (self, now());
        match kind {
            FaultKind::KillAgent | FaultKind::RestartAgent => {
                lab.agent(node).kill(if kind == FaultKind::KillAgent { "-9" } else { "-TERM" });
                sleep(length);
                lab.agent(node).restart_worker();
            }
            FaultKind::KillContainers => {
                let agent = lab.agent(node);
                for container in agent.must(&["ps", "-q"]).lines() {
                    // The operation may have stopped the container already.
                    let pid = agent.ctl(&["inspect", "-f", "{{.State.Pid}}", container]).stdout;
                    // `ctl kill` would be a manual stop rather than a crash.
                    if !["", "0"].contains(&pid.trim()) {
                        let _ = agent.on_node("kill").args(["-9", pid.trim()]).output();
                    }
                }
            }
            FaultKind::CutPower => {
                // Unplug first, so that nothing is acknowledged after the disk has stopped.
                lab.cluster.switch.plug(host_number(node), false);
                lab.agent(node).power_off();
                sleep(length);
                lab.boot(node);
            }
            FaultKind::Partition | FaultKind::IsolateDatabase => {
                lab.cluster.switch.plug(host_number(node), false);
                sleep(length);
                lab.cluster.switch.plug(host_number(node), true);
            }
            FaultKind::RejectWrites => {
                let alter = |how| query(lab.manager(), "app", &format!("alter table writes {how}"));
                alter("add constraint outage check (false) not valid");
                sleep(length);
                alter("drop constraint outage");
            }
        }
        if kind.is_long_outage() {
            let outages = lab.journal.outages(started, MAX_SILENT_SECONDS);
            assert!(!outages.is_empty(), "{kind:?} caused no outage");
        }
    }
}
