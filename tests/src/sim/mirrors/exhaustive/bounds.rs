//! The faults and limits of a check, and the rules that it can remove to show that it can fail.

use std::sync::Arc;

use shoal_proto::v1::{MirrorReport, MirrorState, VolumeMirror};

use crate::sim::mirrors::drbd::{Call, Reply};

/// A failure or a command, which may come at any moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Fault {
    /// A host loses its power, and boots whenever its agent next runs.
    PowerCut,
    /// One end gives up the replication connection.
    LinkCut,
    /// A disk fails, perhaps under a write, and returns at any time without its cache.
    DiskFailure,
    /// An agent restarts, and the leader has no report until it has reconciled again.
    AgentOutage,
    /// An agent acts on the volume's first record.
    OldRecord,
    /// A host boots from a snapshot of any earlier state, if that leaves evidence.
    DiskRestore,
    /// The primary continues from a snapshot with its memory, if that leaves evidence.
    MemoryRestore,
    /// A block that no service reads is damaged, and a verification is due.
    Damage,
    /// The managers are restored from a backup of the first state.
    ClusterRestore,
    /// An operator exchanges the roles.
    Switch,
    /// An operator grows the first volume, which excludes its standby with a seal.
    Growth,
}

impl Fault {
    /// The faults that the guarantee is about.
    pub const ORDINARY: &[Self] = &[Self::PowerCut, Self::LinkCut, Self::DiskFailure];
}

/// Limits the states of a check.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    /// Number of volumes that one service uses: 1 or 2.
    pub volumes: usize,
    /// Whether the check begins after an earlier fault, with an excluded standby that lacks a write.
    pub begins_excluded: bool,
    /// The faults that may repeat.
    pub kinds: &'static [Fault],
    /// Number of those faults.
    pub faults: u8,
    /// One of these may happen in addition, once, before, between or after them.
    pub extras: &'static [Fault],
    /// Number of resyncs of each volume.
    pub resyncs: u8,
    /// Number of times that an agent falls behind, or `None` for no limit. It stops after any call, to
    /// continue later or to crash. Or its records and reports are held up for any time.
    pub delays: Option<u8>,
    /// Whether the traffic counters advance. Either copy of an interrupted pair may then be ahead.
    pub counts_traffic: bool,
    /// The rule that is made ineffective.
    pub removed: Option<Rule>,
}

impl Bounds {
    /// Returns whether a host may be restored from a snapshot.
    pub(super) fn has_snapshots(&self) -> bool {
        self.extras.iter().any(|fault| matches!(fault, Fault::DiskRestore | Fault::MemoryRestore))
    }
}

/// A part of the protocol. The check removes it by falsifying its input or dropping its effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// A choice uses only reports from the epoch that has separated the copies.
    Freeze,
    /// A node ignores records from before its saved epoch.
    RecordEpoch,
    /// The kernel does not connect twice.
    OneConnection,
    /// A primary that runs alone leaves the generation that its standby may have.
    NewGeneration,
    /// Only the recorded attachment of the standby has received every write.
    Attachment,
    /// A copy has saved that it finished its resync.
    Mark,
    /// A node notes a disk failure.
    FailureNote,
    /// The copies compare their traffic.
    Traffic,
    /// Only an operator chooses between copies that differ.
    NoRepair,
    /// The volumes of a service come together again.
    Gathering,
}

impl Rule {
    /// Returns whether the model must ignore `call`.
    pub(super) fn drops(self, call: &Call) -> bool {
        match self {
            Self::OneConnection => *call == Call::ReplaceSecret,
            Self::NewGeneration => *call == Call::BeginGeneration,
            _ => false,
        }
    }

    /// Falsifies what an agent with `record` learns from its driver.
    pub(super) fn falsify_reply(self, reply: &mut Reply, record: &VolumeMirror) {
        match (self, reply) {
            (Self::RecordEpoch, Reply::Saved(saved)) if saved.epoch > record.epoch => {
                Arc::make_mut(saved).epoch = record.epoch;
            }
            (Self::Attachment, Reply::Device(Some(device))) => device.attachment = 1,
            _ => {}
        }
    }

    /// Falsifies what the leader learns from a node.
    pub(super) fn falsify_report(self, report: &mut MirrorReport, record: &VolumeMirror) {
        let position = report.position.as_mut();
        match (self, position) {
            (Self::Freeze, _) if record.state() == MirrorState::FailingOver => {
                report.epoch = record.epoch;
            }
            (Self::Mark, Some(position)) => position.epoch = record.epoch,
            (Self::FailureNote, _) => report.detached = false,
            (Self::Traffic, position) => {
                position.into_iter().for_each(|position| position.transferred_kib = 0);
                report.transferred_kib = 0;
            }
            _ => {}
        }
    }
}
