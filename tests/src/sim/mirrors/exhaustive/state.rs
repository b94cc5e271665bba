//! A state of the check, and the steps that lead on from it.

use std::fmt::Write as _;
use std::sync::Arc;

use ahash::HashMap;
use shoal_proto::v1::{ClusterVolume, MirrorReport, MirrorState};

use super::agent::Agents;
use super::bounds::{Bounds, Fault};
use super::healing::Ending;
use super::leader::Leader;
use super::table::{Id, Message, Table};
use crate::sim::mirrors::agent::describe;
use crate::sim::mirrors::drbd::{Event, Image, Resource, Roles};
use crate::sim::mirrors::ledger::Violation;

pub(super) const HOSTS: [usize; 2] = [0, 1];
/// The one block that the service writes.
pub(super) const HOT_BLOCK: usize = 1;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct State {
    pub(super) volumes: [VolumeState; 2],
    pub(super) faults: u8,
    pub(super) delays: u8,
    pub(super) extra: Option<Fault>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct VolumeState {
    pub(super) copies: Id,
    /// The record that the leader has.
    pub(super) record: Id,
    /// The record of each agent whose messages are held up.
    pub(super) held: [Option<Id>; 2],
    /// The reports that have reached the leader. It may act on them at any later time.
    pub(super) reports: [Option<Id>; 2],
    /// How far each agent has got in a reconciliation.
    pub(super) runs: [Option<Id>; 2],
    pub(super) resyncs: u8,
    /// Number of switches that the leader has begun by itself.
    pub(super) switches: u8,
}

/// The disks and kernels of both hosts.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Copies {
    pub(super) drbd: Resource<2>,
    pub(super) snapshot: Option<Image>,
}

/// A step, with the index of its volume and its host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Kernel(usize, usize, Step),
    Agent(usize, usize),
    Crash(usize, usize),
    HoldUp(usize, usize),
    Receive(usize, usize),
    CatchUp(usize, usize),
    Leader,
    Snapshot(usize),
    Fault(Fault, usize),
}

/// Something that happens to a copy without its agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Event(Event),
    Write,
    RepairDisk,
}

/// The steps that change some copies, with their hosts and results.
type KernelSteps = Arc<[(usize, Step, Id)]>;

impl Step {
    pub(super) const ALL: [Self; 6] = [
        Self::RepairDisk,
        Self::Event(Event::NoticeLoss),
        Self::Event(Event::Handshake),
        Self::Event(Event::Resync),
        Self::Event(Event::ReceiveState),
        Self::Write,
    ];

    pub(super) fn apply(self, drbd: &mut Resource<2>, host: usize) {
        match self {
            Self::RepairDisk => drbd.repair_disk(host),
            // A target is equally unusable after any number of blocks.
            Self::Event(Event::Resync) => {
                while drbd.is_enabled(host, Event::Resync) {
                    drbd.apply(host, Event::Resync);
                }
            }
            Self::Event(event) => drbd.apply(host, event),
            Self::Write => write(drbd, host, |_| {}),
        }
    }
}

/// Lets a service read and write if the device allows that. `meanwhile` runs during the write.
pub(super) fn write(drbd: &mut Resource<2>, host: usize, meanwhile: impl FnOnce(&mut Resource<2>)) {
    if drbd.is_usable(host) {
        drbd.start_container(host);
        drbd.issue_write(host, HOT_BLOCK);
        meanwhile(drbd);
        drbd.complete_write(host);
        drbd.stop_container(host);
    }
}

impl State {
    /// Returns whether no more than one ordinary fault has hit volumes that were protected.
    pub(super) fn must_not_ask(&self) -> bool {
        self.faults <= 1 && matches!(self.extra, None | Some(Fault::Switch | Fault::OldRecord))
    }
}

/// The values that states refer to, and the remembered results of the product's code.
pub(super) struct System {
    pub(super) bounds: Bounds,
    pub(super) copies: Table<Copies>,
    pub(super) records: Table<Message<ClusterVolume>>,
    pub(super) reports: Table<Message<MirrorReport>>,
    pub(super) agents: Agents,
    pub(super) leader: Leader,
    pub(super) endings: HashMap<[VolumeState; 2], Ending>,
    /// The records with which the volumes were created, and those of the first state.
    pub(super) first_records: [Id; 2],
    pub(super) backup: [Id; 2],
    kernel_steps: HashMap<Id, KernelSteps>,
}

impl System {
    pub(super) fn new(bounds: Bounds) -> Self {
        Self {
            bounds,
            copies: Table::default(),
            records: Table::default(),
            reports: Table::default(),
            agents: Agents::default(),
            leader: Leader::new(bounds.volumes),
            endings: HashMap::default(),
            first_records: [0; 2],
            backup: [0; 2],
            kernel_steps: HashMap::default(),
        }
    }

    pub(super) fn successors(&mut self, state: &State, steps: &mut Vec<(Action, State)>) {
        for index in 0..self.bounds.volumes {
            for (host, step, copies) in self.kernel_steps(state.volumes[index].copies).iter() {
                let mut next = *state;
                next.volumes[index].copies = *copies;
                steps.push((Action::Kernel(index, *host, *step), next));
            }
            HOSTS.into_iter().for_each(|host| self.agent_steps(state, index, host, steps));
        }

        for records in self.decisions(state).iter() {
            let next = self.commit(state, *records);
            let is_allowed =
                |own: &VolumeState| own.resyncs <= self.bounds.resyncs && own.switches <= 1;
            if next.volumes.iter().all(is_allowed) {
                steps.push((Action::Leader, next));
            }
        }
        self.fault_steps(state, steps);
    }

    pub(super) fn kernel_steps(&mut self, copies: Id) -> KernelSteps {
        if let Some(steps) = self.kernel_steps.get(&copies) {
            return steps.clone();
        }
        let all = Step::ALL.into_iter().flat_map(|step| HOSTS.map(|host| (host, step)));
        let results = all.map(|(host, step)| {
            (host, step, self.edit(copies, |own| step.apply(&mut own.drbd, host)))
        });
        let steps: Arc<[_]> = results.filter(|(.., next)| *next != copies).collect();
        self.kernel_steps.insert(copies, steps.clone());
        steps
    }

    pub(super) fn edit(&mut self, copies: Id, edit: impl FnOnce(&mut Copies)) -> Id {
        let mut new = self.copies[copies].clone();
        edit(&mut new);
        // One counted write shows every order of two counters.
        new.drbd.renumber(HOT_BLOCK, self.bounds.counts_traffic.into(), new.snapshot.as_mut());
        if new == self.copies[copies] { copies } else { self.copies.id(new) }
    }

    /// Returns the state in which the volumes have the given records.
    pub(super) fn commit(&mut self, state: &State, records: [Id; 2]) -> State {
        let mut next = *state;
        for (volume, record) in next.volumes.iter_mut().zip(records).take(self.bounds.volumes) {
            let old_record = volume.record;
            if record == old_record {
                continue;
            }

            let (old, new) = (self.roles(old_record), self.roles(record));
            let states = (old.mirror.state(), new.mirror.state());
            volume.resyncs += u8::from(states == (MirrorState::Standalone, MirrorState::Syncing));
            volume.switches += u8::from(states == (MirrorState::Protected, MirrorState::Switching));
            let mut copies = self.copies[volume.copies].clone();
            let report = old.standby.and_then(|host| volume.reports[host]);
            copies.drbd.apply_assumptions(old, new, report.map(|id| &*self.reports[id]));

            volume.record = record;
            volume.copies = self.edit(volume.copies, |own| *own = copies);
        }
        next
    }

    pub(super) fn current_records(&self, state: &State) -> [Id; 2] {
        [0, 1].map(|index| state.volumes[index.min(self.bounds.volumes - 1)].record)
    }

    pub(super) fn roles(&self, record: Id) -> Roles<'_> {
        self.leader.roles(&self.records[record])
    }

    pub(super) fn violation(&self, state: &State) -> Option<Violation> {
        let mut volumes = state.volumes[..self.bounds.volumes].iter();
        volumes.find_map(|volume| self.copies[volume.copies].drbd.ledger.violation)
    }

    /// Describes what a step has changed, on indented lines.
    pub(super) fn describe(&self, old: &State, new: &State) -> String {
        let mut text = String::new();
        for (old, new) in old.volumes.iter().zip(&new.volumes).take(self.bounds.volumes) {
            let record = &self.records[new.record];
            let mut line = |line: String| write!(text, "\n    {}: {line}", record.name);
            if old.record != new.record {
                let _ = line(self.leader.describe(record));
            }

            for host in HOSTS {
                let [before, after] = [old, new].map(|own| &self.copies[own.copies].drbd);
                if let Some(device) =
                    after.observe(host).filter(|own| Some(*own) != before.observe(host))
                {
                    let _ = line(format!("host-{host} is {}", describe(&device.into())));
                }
                if before.saved(host) != after.saved(host) {
                    let _ = line(format!("host-{host} saves in epoch {}", after.saved(host).epoch));
                }
                if let Some(report) = new.reports[host].filter(|id| Some(*id) != old.reports[host])
                {
                    let _ =
                        line(format!("host-{host} reports {}", describe(&self.reports[report])));
                }
            }
        }
        text
    }
}
