//! Follows a state to its end without further faults. Every agent, kernel and timer gets its turn,
//! and the number of resyncs is not limited.

use shoal_proto::v1::MirrorState;

use super::agent::Progress;
use super::state::{Copies, HOSTS, State, Step, System, VolumeState};
use super::table::Message;
use crate::sim::mirrors::drbd::Resource;

/// Number of rounds after which the volumes count as going in circles.
const MAX_ROUNDS: usize = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    /// One node serves all volumes, and they are protected in the records and in fact.
    Protected,
    /// The leader asks an operator to choose a copy.
    Question,
    Stuck,
}

impl System {
    pub(super) fn first_state(&mut self) -> State {
        let mut state = self.protected();
        if self.bounds.begins_excluded {
            let volume = &mut state.volumes[0];
            volume.copies = self.edit(volume.copies, |own| own.drbd.time_out(0));
            let rounds = self.rounds(&state);
            state = *rounds
                .iter()
                .find(|state| self.is_alone(state))
                .expect("there should be an exclusion");

            let volume = &mut state.volumes[0];
            self.settle(volume);
            volume.copies = self.edit(volume.copies, |own| Step::Write.apply(&mut own.drbd, 0));
        }
        state
    }

    fn is_alone(&self, state: &State) -> bool {
        self.roles(state.volumes[0].record).mirror.state() == MirrorState::Standalone
    }

    /// Creates the volumes, and returns the state in which they have become protected.
    fn protected(&mut self) -> State {
        let mut state = State::default();
        for index in 0..self.bounds.volumes {
            let record = self.records.id(Message(self.leader.first_record(index, &self.bounds)));
            self.first_records[index] = record;
            state.volumes[index].record = record;
            state.volumes[index].copies =
                self.copies.id(Copies { drbd: Resource::new(), snapshot: None });
        }

        let state = self.rounds(&state).last().copied().unwrap_or(state);
        assert_eq!(self.classify(&state), Ending::Protected, "{}", self.describe_healing(&state));

        self.backup = self.current_records(&state);
        state
    }

    /// Returns how `state` ends, or `None` while an agent is behind. It can always catch up.
    pub(super) fn ending(&mut self, state: &State) -> Option<Ending> {
        if state.volumes.iter().any(|volume| [volume.runs, volume.held] != [[None; 2]; 2]) {
            return None;
        }

        let (mut state, mut path) = (*state, Vec::new());
        let ending = loop {
            let next = self.round(&state);
            if let Some(ending) = self.endings.get(&next.volumes) {
                break *ending;
            }
            path.push(next.volumes);
            if next.volumes == state.volumes {
                break self.classify(&next);
            } else if path.len() > MAX_ROUNDS {
                break Ending::Stuck;
            }
            state = next;
        };
        self.endings.extend(path.into_iter().map(|volumes| (volumes, ending)));
        Some(ending)
    }

    pub(super) fn describe_healing(&mut self, state: &State) -> String {
        let states = [vec![*state], self.rounds(state)].concat();
        let rounds = states.windows(2).take(20).map(|pair| self.describe(&pair[0], &pair[1]));
        rounds.map(|changes| format!("without further faults:{changes}\n")).collect()
    }

    /// Returns the states after each round that changes something.
    fn rounds(&mut self, state: &State) -> Vec<State> {
        let changed = |last: &State| Some(self.round(last)).filter(|next| next != last);
        std::iter::successors(Some(*state), changed).skip(1).take(MAX_ROUNDS).collect()
    }

    /// Lets the kernels, the agents and the leader act once. Timers fire only if nothing else happens.
    fn round(&mut self, state: &State) -> State {
        let mut next = *state;
        for volume in &mut next.volumes[..self.bounds.volumes] {
            self.settle(volume);
        }

        let verdict = self.verdict(&next);
        let is_idle = next == *state && verdict.at_once == self.current_records(state);
        next = self.commit(&next, if is_idle { verdict.after_timers } else { verdict.at_once });
        next.volumes.iter_mut().for_each(|volume| (volume.resyncs, volume.switches) = (0, 0));
        next
    }

    fn settle(&mut self, volume: &mut VolumeState) {
        let record = volume.record;
        for host in HOSTS {
            // A write would hide the loss of an earlier one.
            while let Some((.., copies)) =
                self.kernel_steps(volume.copies).iter().find(|step| step.1 != Step::Write)
            {
                volume.copies = *copies;
            }

            let mut progress = Progress::At(self.begin(record, host));
            while let Progress::At(point) = progress {
                (volume.copies, progress) = self.step(volume.copies, point);
            }
            if let Progress::Reported(report) = progress {
                volume.reports[host] = Some(report);
            }
        }
    }

    fn classify(&mut self, state: &State) -> Ending {
        let verdict = self.verdict(state);
        let primary = self.roles(state.volumes[0].record).primary;
        let works = state.volumes[..self.bounds.volumes].iter().all(|volume| {
            let drbd = &self.copies[volume.copies].drbd;
            let are_complete = HOSTS.iter().all(|host| drbd.is_durable(*host));
            drbd.is_usable(primary) && drbd.is_in_sync(primary) && are_complete
        });

        if verdict.asks {
            Ending::Question
        } else if verdict.is_protected && works && self.violation(state).is_none() {
            Ending::Protected
        } else {
            Ending::Stuck
        }
    }
}
