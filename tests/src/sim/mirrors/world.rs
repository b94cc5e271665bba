//! The virtual clock, the active faults and the history of a run.

use std::fmt::Display;
use std::time::{Duration, SystemTime};

use super::{HOSTS, Rng, Time};

/// A temporary failure of one host, or of the managers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    PowerCut,
    /// The host reaches neither the managers nor its peer.
    Partition,
    /// The host reaches the managers, but not its peer.
    ReplicationCut,
    /// The host reaches its peer, but not the managers.
    SessionCut,
    /// The virtual machine does not run.
    Pause,
    /// The agent is dead. Containers, their watchdogs and DRBD keep running.
    AgentCrash,
    /// The disk fails all I/O, and later returns with the contents that it had flushed.
    DiskFailure,
    /// The disk completes no I/O, and reports no error.
    Stall,
    /// No storage can be allocated.
    FullDisk,
    /// Reports, records and commits take seconds.
    Congestion,
    /// The cluster has no leader. The host is irrelevant.
    QuorumLoss,
}

impl Fault {
    pub(super) const ALL: [Self; 11] = [
        Self::PowerCut,
        Self::Partition,
        Self::ReplicationCut,
        Self::SessionCut,
        Self::Pause,
        Self::AgentCrash,
        Self::DiskFailure,
        Self::Stall,
        Self::FullDisk,
        Self::Congestion,
        Self::QuorumLoss,
    ];
}

pub(super) struct World {
    pub(super) now: Time,
    pub(super) rng: Rng,
    /// The factor by which the leader's timers run fast.
    pub(super) leader_speed: u32,
    /// Probability in percent of a fault before each driver call that changes something.
    pub(super) interruption_rate: u64,
    /// Probability in percent that the service writes in a step.
    pub(super) write_rate: u64,
    /// The active faults of each host, as a bit set.
    active: [u16; HOSTS],
    repairs: Vec<(Time, usize, Fault)>,
    history: Vec<String>,
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            now: Time::ZERO,
            rng: Rng(seed),
            leader_speed: 1,
            interruption_rate: 0,
            write_rate: 100,
            active: [0; HOSTS],
            repairs: Vec::new(),
            history: vec![format!("seed {seed}")],
        }
    }

    pub(super) fn clock(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_000) + self.now
    }

    pub(super) fn advance(&mut self, duration: Duration) {
        self.now += duration;
        while let Some(&(_, host, fault)) = self.repairs.iter().find(|(at, ..)| *at <= self.now) {
            self.repair(host, fault);
        }
    }

    pub(super) fn inject(&mut self, host: usize, fault: Fault, duration: Duration) {
        self.log(format_args!("host-{host}: {fault:?} begins"));
        self.active[host] |= 1 << fault as u16;
        self.repairs.push((self.now + duration, host, fault));
    }

    pub(super) fn inject_random(&mut self, host: usize) {
        let (fault, duration) = (self.pick(&Fault::ALL), self.random_duration());
        self.inject(host, fault, duration);
    }

    /// Returns a duration that is below, near or above the protocol's timeouts.
    pub(super) fn random_duration(&mut self) -> Duration {
        let max = self.pick(&[2_000, 10_000, 20_000, 45_000]);
        self.rng.millis(600, max)
    }

    pub(super) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.rng.below(choices.len() as u64) as usize]
    }

    pub(super) fn repair(&mut self, host: usize, fault: Fault) {
        self.log(format_args!("host-{host}: {fault:?} ends"));
        self.active[host] &= !(1 << fault as u16);
        self.repairs.retain(|repair| (repair.1, repair.2) != (host, fault));
    }

    pub(super) fn repair_all(&mut self) {
        self.interruption_rate = 0;
        while let Some(&(_, host, fault)) = self.repairs.last() {
            self.repair(host, fault);
        }
    }

    pub(super) fn has(&self, host: usize, fault: Fault) -> bool {
        self.active[host] & (1 << fault as u16) != 0
    }

    pub(super) fn has_anywhere(&self, fault: Fault) -> bool {
        self.repairs.iter().any(|repair| repair.2 == fault)
    }

    pub(super) fn is_running(&self, host: usize) -> bool {
        !self.has(host, Fault::PowerCut) && !self.has(host, Fault::Pause)
    }

    pub(super) fn has_agent(&self, host: usize) -> bool {
        self.is_running(host) && !self.has(host, Fault::AgentCrash)
    }

    /// Returns whether the agent is alive, and its reconciliations do not block.
    pub(super) fn can_reconcile(&self, host: usize) -> bool {
        self.has_agent(host) && !self.has(host, Fault::Stall)
    }

    pub(super) fn can_replicate(&self, host: usize) -> bool {
        self.is_running(host)
            && !self.has(host, Fault::Partition)
            && !self.has(host, Fault::ReplicationCut)
    }

    pub(super) fn reaches_managers(&self, host: usize) -> bool {
        self.has_agent(host)
            && !self.has(host, Fault::Partition)
            && !self.has(host, Fault::SessionCut)
    }

    /// Returns when a message between `host` and the leader arrives if it is sent now.
    pub(super) fn arrival(&mut self, host: usize) -> Time {
        self.now + self.rng.millis(0, if self.has(host, Fault::Congestion) { 12_000 } else { 300 })
    }

    pub(super) fn log(&mut self, event: impl Display) {
        self.history.push(format!("{:8.2} {event}", self.now.as_secs_f64()));
    }

    /// Panics with the history of the run unless `holds` is true.
    #[track_caller]
    pub(super) fn require(&self, holds: bool, violation: impl Display) {
        assert!(holds, "{}\nviolation at {:?}: {violation}", self.history.join("\n"), self.now);
    }
}
