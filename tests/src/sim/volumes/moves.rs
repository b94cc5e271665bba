//! Volume moves: the agents' steps, and the check that a commit loses no write.

use shoal_core::volume_operation;
use shoal_proto::v1::{
    MoveVolumeRequest, ReportVolumeStepRequest, VolumeCopy, VolumePhase, VolumeStep,
};

use super::Simulation;
use super::ledger::Directory;

/// The result of a move's final pass.
pub(super) struct StagedCopy {
    directory: Directory,
    source_inode: u64,
    /// Number of tasks that had started on the source directory when it was copied.
    source_starts: u64,
    is_committed: bool,
}

impl Simulation {
    pub(super) fn start_move(&mut self, name: &str, host: usize) {
        let to = self.hosts[host].id.to_string();
        let request = MoveVolumeRequest { name: name.to_owned(), to, force: false };
        if self.change(|store, context, changes| {
            volume_operation::start_move(store, &request, context, changes).ok()
        }) {
            self.ledger.log(format!("move {name} to {host}"));
        }
    }

    /// Checks the moves that have just been committed, and expects tasks on their new copies.
    pub(super) fn observe_moves(&mut self) {
        for volume in self.store.busy_volumes() {
            let committed = volume
                .running_operation()
                .filter(|operation| operation.phase() == VolumePhase::Committed);
            let Some(operation) = committed else { continue };
            let staged =
                self.staged.get_mut(&operation.id).expect("the final pass should have run");
            if std::mem::replace(&mut staged.is_committed, true) {
                continue;
            }
            let current = self.ledger.current(&volume.name);
            let is_exact = current.is_none_or(|inode| inode == staged.source_inode)
                && self.ledger.starts(staged.source_inode) == staged.source_starts;
            assert!(is_exact, "moved outdated data of {volume}: {}", self.ledger.history());
            self.ledger.decide(&volume.name, current.and(Some(staged.directory.inode)));
            // No host knows about the commit yet, so an earlier cluster backup would undo it.
            self.backup = None;
        }
    }

    /// Lets each host work on the steps that it has received, which may be outdated.
    pub(super) fn run_steps(&mut self) {
        for host in 0..self.hosts.len() {
            let id = self.hosts[host].id;
            for step in self.hosts[host].steps.clone() {
                let operation = step.operation.clone().unwrap_or_default();
                if !self.hosts[host].is_connected
                    || operation.acting_node() != Some(&id.to_string())
                {
                    continue;
                }
                let Some(has_succeeded) = self.run_step(host, &step) else { continue };
                let report = ReportVolumeStepRequest {
                    operation_id: operation.id,
                    phase: operation.phase,
                    error: if has_succeeded { "" } else { "failed" }.to_owned(),
                    ..ReportVolumeStepRequest::default()
                };
                self.change(|store, context, changes| {
                    volume_operation::report(store, id, &report, context, changes);
                    Some(())
                });
            }
        }
    }

    /// Returns whether the step has succeeded, or `None` if it is still running.
    fn run_step(&mut self, host: usize, step: &VolumeStep) -> Option<bool> {
        let (operation, (name, copy_id)) =
            step.operation.as_ref().zip(step.volumes.first_key_value())?;
        let current = VolumeCopy { copy_id: copy_id.clone(), ..VolumeCopy::default() };
        match operation.phase() {
            VolumePhase::Stopping if self.hosts[host].has_mounted(name) => return None,
            VolumePhase::Offline if !self.staged.contains_key(&operation.id) => {
                let mut hosts = self.hosts.iter().filter(|host| host.is_connected);
                let source = hosts.find(|host| host.id.to_string() == operation.source_node_id);
                let copy = source.and_then(|source| source.disk.get(name));
                let Some((directory, _)) = copy.filter(|(_, copy)| *copy == current) else {
                    return Some(false);
                };
                let staged = StagedCopy {
                    directory: Directory { inode: self.rng.next(), ..*directory },
                    source_inode: directory.inode,
                    source_starts: self.ledger.starts(directory.inode),
                    is_committed: false,
                };
                self.staged.insert(operation.id.clone(), staged);
            }
            VolumePhase::Committed => {
                let disk = &mut self.hosts[host].disk;
                if disk.get(name).is_none_or(|(_, copy)| copy.copy_id != *copy_id) {
                    disk.insert(name.clone(), (self.staged[&operation.id].directory, current));
                }
            }
            _ => {}
        }
        Some(true)
    }
}
