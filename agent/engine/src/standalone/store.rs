//! On-disk container records. Each container has a file with its latest state, and an fsynced copy
//! from its last significant change that survives a power failure.

use std::io;

use prost::Message;
use shoal_proto::v1::{ContainerRecord, ContainerStateInfo, ContainerStatus};

use crate::container::UNKNOWN_EXIT_CODE;
use crate::node::StateFiles;

pub(super) struct Store {
    newest: StateFiles,
    durable: StateFiles,
}

/// The records loaded at startup.
#[derive(Default)]
pub(super) struct Loaded {
    pub(super) records: Vec<ContainerRecord>,
    /// IDs of containers with unreadable records. Their files must not be garbage collected.
    pub(super) lost: Vec<String>,
}

impl Store {
    pub(super) fn new(newest: StateFiles, durable: StateFiles) -> Self {
        Self { newest, durable }
    }

    /// Reads all records. If a power failure has destroyed the latest record, uses the durable
    /// copy.
    pub(super) fn load(&self) -> io::Result<Loaded> {
        let mut loaded = Loaded::default();
        let mut names = self.newest.names()?;
        names.extend(self.durable.names()?);
        for name in names {
            let newest = read(&self.newest, &name);
            match newest.or_else(|| read(&self.durable, &name).map(as_lost)) {
                Some(record) => loaded.records.push(recovered(record)),
                None => {
                    tracing::error!(
                        container.id = name,
                        "cannot read the container's record; keeping its files"
                    );
                    loaded.lost.push(name);
                }
            }
        }
        Ok(loaded)
    }

    /// Discards pending manual starts after a reboot, since they may have run to completion long
    /// ago. Only a restart policy starts those containers again.
    pub(super) fn abandon_pending_starts(&self) -> io::Result<()> {
        let is_manual = |record: &ContainerRecord| {
            let status = record.state.as_ref().map(ContainerStateInfo::status);
            record.restarting && status != Some(ContainerStatus::Restarting)
        };
        let all = self.newest.names()?.into_iter().filter_map(|name| read(&self.newest, &name));
        all.filter(is_manual).try_for_each(|record| self.save(&as_lost(record)))
    }

    /// Saves the state from which a restarted agent must continue, if it has changed.
    pub(super) fn save(&self, record: &ContainerRecord) -> io::Result<()> {
        let bytes = recovered(record.clone()).encode_to_vec();
        // Reading is much cheaper than replacing a file, which makes ext4 write it to the disk.
        if self.newest.read(&record.id).as_ref() == Some(&bytes) {
            return Ok(());
        }
        self.newest.save(&record.id, &bytes)
    }

    /// Returns whether the durable copy matches the latest record in all significant fields.
    pub(super) fn is_durable(&self, id: &str) -> bool {
        read(&self.newest, id).map(durable_fields) == read(&self.durable, id).map(durable_fields)
    }

    /// Syncs the latest record and updates the durable copy.
    pub(super) fn save_durably(&self, id: &str) -> io::Result<()> {
        let Some(record) = read(&self.newest, id) else { return Ok(()) };
        self.newest.sync(id)?;
        match self.durable.save_durably(id, &record.encode_to_vec()) {
            // The latest record is synced and takes precedence, and it is not replaced while the
            // disk is full.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(()),
            saved => saved,
        }
    }

    /// Removes a record and syncs the removal.
    pub(super) fn remove_durably(&self, id: &str) -> io::Result<()> {
        self.remove(id)?;
        self.durable.sync(id)?;
        self.newest.sync(id)
    }

    pub(super) fn remove(&self, id: &str) -> io::Result<()> {
        self.durable.remove(id)?;
        self.newest.remove(id)
    }
}

/// Reads a record. Returns `None` if it is missing, corrupt or has another ID.
fn read(records: &StateFiles, name: &str) -> Option<ContainerRecord> {
    let record = ContainerRecord::decode(&*records.read(name)?).ok()?;
    (record.id == name).then_some(record)
}

/// Returns the state in which a restarted agent finds a container. If it had exited, the garbage
/// collection or its next start completes the cleanup.
fn recovered(mut record: ContainerRecord) -> ContainerRecord {
    if let Some(exit) = record.exit_state.take() {
        record.state = Some(exit);
        record.attached = false;
        record.address.clear();
        record.ports.clear();
    }
    record
}

/// Returns the fields that must be durable: the configuration, whether the container was started,
/// and its final exit. Other, more frequent changes are not synced.
fn durable_fields(record: ContainerRecord) -> impl PartialEq {
    let has_run = record.state.as_ref().is_some_and(|state| state.started_at.is_some());
    let life = (has_run || record.restarting, record.stopped_by_user, final_exit(&record));
    (record.config, record.networks, record.removal, life)
}

/// Returns the container's state if it has exited and no start is pending.
fn final_exit(record: &ContainerRecord) -> Option<ContainerStateInfo> {
    let state = record.exit_state.as_ref().or(record.state.as_ref())?;
    (state.status() == ContainerStatus::Exited && !record.restarting).then(|| state.clone())
}

/// Converts a record to a stopped container. The exit status is unknown unless a final exit was
/// recorded.
fn as_lost(mut record: ContainerRecord) -> ContainerRecord {
    let created_at = record.created_at;
    let end = final_exit(&record);

    record.attached = false;
    record.restarting = false;
    record.stopping = None;
    record.exit_state = None;
    record.address.clear();
    record.ports.clear();
    if end.is_some() {
        return ContainerRecord { state: end, ..record };
    }

    let state = record.state.insert(ContainerStateInfo::default());
    state.set_status(ContainerStatus::Exited);
    state.exit_code = UNKNOWN_EXIT_CODE;
    state.error = "the container's state was lost when its host lost power".to_owned();
    state.started_at = created_at;
    state.finished_at = created_at;
    record
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn cleanup_after_an_exit_does_not_change_the_saved_state() {
        let exit = Some(ContainerStateInfo { exit_code: 3, ..ContainerStateInfo::default() });
        let exiting = ContainerRecord {
            exit_state: exit.clone(),
            attached: true,
            address: "10.207.0.2".to_owned(),
            ..ContainerRecord::default()
        };
        assert_eq!(
            recovered(exiting),
            ContainerRecord { state: exit, ..ContainerRecord::default() }
        );
    }

    #[test]
    fn falls_back_to_durable_copy() {
        let dir = tempfile::tempdir().unwrap();
        let records = |name: &str| {
            StateFiles::open(dir.path().join(name), dir.path().join(format!("{name}-spare")))
                .unwrap()
        };
        let store = Store::new(records("newest"), records("made"));
        let record = |id: &str| ContainerRecord { id: id.to_owned(), ..ContainerRecord::default() };
        for id in ["a", "b"] {
            store.save(&record(id)).unwrap();
        }
        store.save_durably("a").unwrap();
        for id in ["a", "b"] {
            fs::write(dir.path().join("newest").join(id), "").unwrap();
        }
        let loaded = store.load().unwrap();
        let [record] = &loaded.records[..] else { panic!("{:?}", loaded.records) };
        assert_eq!((record.id.as_str(), record.state.as_ref().unwrap().exit_code), ("a", 255));
        assert_eq!(loaded.lost, ["b"]);
        store.remove("a").unwrap();
        assert_eq!(store.load().unwrap().records.len(), 0);
    }
}
