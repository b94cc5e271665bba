//! On-disk container records. Each container has a file with its latest state, and an fsynced copy
//! from its last significant change that survives a power failure.

use std::io;

use prost::Message;
use shoal_proto::v1::{ContainerRecord, ContainerStateInfo, ContainerStatus};

use crate::engine::container::UNKNOWN_END;
use crate::engine::node::Records;

pub(super) struct Store {
    newest: Records,
    made: Records,
}

/// The records loaded at startup.
#[derive(Default)]
pub(super) struct Loaded {
    pub(super) records: Vec<ContainerRecord>,
    /// IDs of containers with unreadable records. Their files must not be garbage collected.
    pub(super) lost: Vec<String>,
}

impl Store {
    pub(super) fn new(newest: Records, made: Records) -> Self {
        Self { newest, made }
    }

    pub(super) fn load(&self) -> io::Result<Loaded> {
        let mut loaded = Loaded::default();
        let mut names = self.newest.names()?;
        names.extend(self.made.names()?);
        for name in names {
            let newest = read(&self.newest, &name);
            match newest.or_else(|| read(&self.made, &name).map(as_lost)) {
                Some(record) => loaded.records.push(record),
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
    pub(super) fn give_up_starts(&self) -> io::Result<()> {
        let is_by_hand = |record: &ContainerRecord| {
            let status = record.state.as_ref().map(ContainerStateInfo::status);
            record.restarting && status != Some(ContainerStatus::Restarting)
        };
        let all = self.newest.names()?.into_iter().filter_map(|name| read(&self.newest, &name));
        all.filter(is_by_hand).try_for_each(|record| self.save(&as_lost(record)))
    }

    pub(super) fn save(&self, record: &ContainerRecord) -> io::Result<()> {
        self.newest.save(&record.id, &record.encode_to_vec())
    }

    /// Returns whether the durable copy matches the latest record in all significant fields.
    pub(super) fn is_saved_for_good(&self, id: &str) -> bool {
        read(&self.newest, id).map(essence) == read(&self.made, id).map(essence)
    }

    /// Syncs the latest record and updates the durable copy.
    pub(super) fn save_for_good(&self, id: &str) -> io::Result<()> {
        let Some(record) = read(&self.newest, id) else { return Ok(()) };
        self.newest.sync(id)?;
        match self.made.save_for_good(id, &record.encode_to_vec()) {
            // The latest record is synced and takes precedence, and it is not replaced while the
            // disk is full.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(()),
            saved => saved,
        }
    }

    /// Removes a record and syncs the removal.
    pub(super) fn remove_for_good(&self, id: &str) -> io::Result<()> {
        self.remove(id)?;
        self.made.sync(id)?;
        self.newest.sync(id)
    }

    pub(super) fn remove(&self, id: &str) -> io::Result<()> {
        self.made.remove(id)?;
        self.newest.remove(id)
    }
}

/// Reads a record. Returns `None` if it is missing, corrupt or has another ID.
fn read(records: &Records, name: &str) -> Option<ContainerRecord> {
    let record = ContainerRecord::decode(&*records.read(name)?).ok()?;
    (record.id == name).then_some(record)
}

/// Returns the fields that must be durable: the configuration, whether the container was started,
/// and its final exit. Other, more frequent changes are not synced.
fn essence(record: ContainerRecord) -> impl PartialEq {
    let has_run = record.state.as_ref().is_some_and(|state| state.started_at.is_some());
    let life = (has_run || record.restarting, record.stopped_by_user, last_end(&record));
    (record.config, record.networks, record.removal, life)
}

/// Returns the container's state if it has exited and no start is pending.
fn last_end(record: &ContainerRecord) -> Option<ContainerStateInfo> {
    let state = record.ended.as_ref().or(record.state.as_ref())?;
    (state.status() == ContainerStatus::Exited && !record.restarting).then(|| state.clone())
}

/// Converts a record to a stopped container. The exit status is unknown unless a final exit was
/// recorded.
fn as_lost(mut record: ContainerRecord) -> ContainerRecord {
    let (made_at, end) = (record.created_at, last_end(&record));
    (record.attached, record.restarting, record.stopping, record.ended) =
        (false, false, None, None);
    record.address.clear();
    record.ports.clear();
    if end.is_some() {
        return ContainerRecord { state: end, ..record };
    }
    let state = record.state.insert(ContainerStateInfo::default());
    state.set_status(ContainerStatus::Exited);
    state.exit_code = UNKNOWN_END;
    state.error = "the container's state was lost when its host lost power".to_owned();
    state.started_at = made_at;
    state.finished_at = made_at;
    record
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn falls_back_to_durable_copy() {
        let dir = tempfile::tempdir().unwrap();
        let records = |name: &str| {
            Records::open(dir.path().join(name), dir.path().join(format!("{name}-spare"))).unwrap()
        };
        let store = Store::new(records("newest"), records("made"));
        let record = |id: &str| ContainerRecord { id: id.to_owned(), ..ContainerRecord::default() };
        for id in ["a", "b"] {
            store.save(&record(id)).unwrap();
        }
        store.save_for_good("a").unwrap();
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
