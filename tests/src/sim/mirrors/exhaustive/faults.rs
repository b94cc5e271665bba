//! The faults and commands that can hit a state.

use shoal_core::mirror;
use shoal_core::store::Volume;

use super::bounds::Fault;
use super::leader::to_record;
use super::state::{Action, Copies, HOSTS, State, System, write};
use super::table::Message;

impl System {
    pub(super) fn fault_steps(&mut self, state: &State, steps: &mut Vec<(Action, State)>) {
        let bounds = self.bounds;
        let kinds = if state.faults < bounds.faults { bounds.kinds } else { &[] };
        for fault in kinds {
            self.inject(&State { faults: state.faults + 1, ..*state }, *fault, steps);
        }

        if state.extra.is_none() {
            for fault in bounds.extras {
                self.take_snapshots(state, *fault, steps);
                self.inject(&State { extra: Some(*fault), ..*state }, *fault, steps);
            }
        }
    }

    /// Adds the states in which `fault` has had an effect.
    fn inject(&mut self, state: &State, fault: Fault, steps: &mut Vec<(Action, State)>) {
        for host in HOSTS {
            let mut results = match fault {
                Fault::PowerCut => vec![self.reboot(state, host, |own| own.drbd.lose_power(host))],
                Fault::LinkCut => self.edit_each(state, |own| {
                    if own.drbd.is_linked(host) {
                        own.drbd.time_out(host);
                    }
                }),
                Fault::DiskFailure => self.fail_disk(state, host),
                Fault::AgentOutage => vec![forget_reports(state, host)],
                Fault::OldRecord => self.repeat_first_record(state, host),
                Fault::DiskRestore | Fault::MemoryRestore => {
                    Vec::from_iter(self.restore_host(state, host, fault))
                }
                Fault::Damage => vec![self.damage(state, host)],
                _ if host != 0 => Vec::new(),
                Fault::ClusterRestore => vec![self.restore_cluster(state)],
                Fault::Switch => Vec::from_iter(self.switch(state)),
                Fault::Growth => {
                    vec![self.edit_records(state, 1, |volume| volume.mirror_bytes *= 2)]
                }
            };
            results.retain(|next| next != state);
            steps.extend(results.into_iter().map(|next| (Action::Fault(fault, host), next)));
        }
    }

    /// Returns the states in which `edit` has changed the copies of one volume.
    fn edit_each(&mut self, state: &State, edit: impl Fn(&mut Copies)) -> Vec<State> {
        let edited = (0..self.bounds.volumes).map(|index| {
            let mut next = *state;
            next.volumes[index].copies = self.edit(state.volumes[index].copies, &edit);
            next
        });
        edited.collect()
    }

    fn edit_all(&mut self, state: &State, edit: impl Fn(&mut Copies)) -> State {
        let mut next = *state;
        for volume in &mut next.volumes[..self.bounds.volumes] {
            volume.copies = self.edit(volume.copies, &edit);
        }
        next
    }

    /// Changes the copies of all volumes, and ends the reconciliations on `host`.
    fn reboot(&mut self, state: &State, host: usize, edit: impl Fn(&mut Copies)) -> State {
        let mut next = self.edit_all(state, edit);
        next.volumes.iter_mut().for_each(|volume| volume.runs[host] = None);
        next
    }

    fn fail_disk(&mut self, state: &State, host: usize) -> Vec<State> {
        let idle = self.edit_each(state, |own| own.drbd.fail_disk(host));
        let busy =
            self.edit_each(state, |own| write(&mut own.drbd, host, |drbd| drbd.fail_disk(host)));
        [idle, busy].concat()
    }

    fn repeat_first_record(&mut self, state: &State, host: usize) -> Vec<State> {
        let mut steps = Vec::new();
        if state.volumes[0].runs[host].is_none() {
            let point = self.begin(self.first_records[0], host);
            self.continue_run(state, 0, point, &mut steps);
        }
        steps.into_iter().map(|(_, next)| next).collect()
    }

    /// Adds the states with a snapshot that `fault` can restore later.
    fn take_snapshots(&mut self, state: &State, fault: Fault, steps: &mut Vec<(Action, State)>) {
        let has_snapshot = self.copies[state.volumes[0].copies].snapshot.is_some();
        if has_snapshot || !matches!(fault, Fault::DiskRestore | Fault::MemoryRestore) {
            return;
        }

        for host in HOSTS {
            let drbd = &self.copies[state.volumes[0].copies].drbd;
            if fault == Fault::MemoryRestore && !(drbd.is_usable(host) && drbd.is_in_sync(host)) {
                continue;
            }
            let next = self.edit_all(state, |own| {
                let image = own.drbd.image(host);
                own.snapshot = Some(match fault {
                    Fault::DiskRestore => image.without_memory(),
                    _ => image,
                });
            });
            steps.push((Action::Snapshot(host), next));
        }
    }

    fn restore_host(&mut self, state: &State, host: usize, fault: Fault) -> Option<State> {
        let leaves_evidence = state.volumes[..self.bounds.volumes].iter().all(|volume| {
            let (Copies { drbd, snapshot }, roles) =
                (&self.copies[volume.copies], self.roles(volume.record));
            snapshot.as_ref().filter(|image| image.host == host).is_some_and(|image| match fault {
                Fault::DiskRestore => drbd.would_notice_boot(image, roles),
                _ => drbd.would_notice_resume(image, roles, 0),
            })
        });
        if !leaves_evidence {
            return None;
        }

        let mut next = self.reboot(state, host, |Copies { drbd, snapshot }| {
            snapshot.take().inspect(|image| drbd.restore(image));
        });
        // The host has no record between the one in its snapshot and the present one.
        for volume in &mut next.volumes[..self.bounds.volumes] {
            volume.held[host] = None;
        }
        Some(next)
    }

    fn damage(&mut self, state: &State, host: usize) -> State {
        let mut next = self.edit_records(state, 1, mirror::request_verification);
        next.volumes[0].copies = self.edit(next.volumes[0].copies, |own| own.drbd.damage(host));
        next
    }

    fn restore_cluster(&mut self, state: &State) -> State {
        let mut next = *state;
        for (volume, record) in next.volumes.iter_mut().zip(self.backup).take(self.bounds.volumes) {
            let mut record = self.records[record].clone();
            record.0.mirror.iter_mut().for_each(|mirror| mirror.restored = true);
            volume.record = self.records.id(record);
            volume.reports = [None; 2];
        }
        next
    }

    fn switch(&mut self, state: &State) -> Option<State> {
        let is_allowed = self.verdict(state).is_protected;
        let mut next = self.edit_records(state, self.bounds.volumes, mirror::begin_switch);
        for (new, old) in next.volumes.iter_mut().zip(state.volumes) {
            new.switches = old.switches;
        }
        is_allowed.then_some(next)
    }

    /// Changes the records of the first `count` volumes.
    fn edit_records(&mut self, state: &State, count: usize, edit: impl Fn(&mut Volume)) -> State {
        let mut records = self.current_records(state);
        for record in &mut records[..count] {
            let mut volume = self.leader.volume(&self.records[*record]);
            edit(&mut volume);
            *record = self.records.id(Message(to_record(&volume, &self.bounds)));
        }
        self.commit(state, records)
    }
}

fn forget_reports(state: &State, host: usize) -> State {
    let mut next = *state;
    for volume in &mut next.volumes {
        (volume.runs[host], volume.reports[host]) = (None, None);
    }
    next
}
