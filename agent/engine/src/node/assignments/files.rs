//! Saves the assignments, without secrets, in two files.
//!
//! The node's own work is replaced as a whole. Garbage collection trusts that file, and appended
//! data could reach the disk much later than a new task's volumes. The catalog of services and
//! containers grows with the cluster, so its changes are appended to a journal. Losing the end of the
//! journal only makes the catalog older until a manager connects.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use prost::Message;
use shoal_network::map_changes;
use shoal_proto::v1::assignment_change::Change;
use shoal_proto::v1::{AssignmentChange, Assignments, Network, ServiceFrontend};

use super::{Assigned, Objects, stub};
use crate::node::StateFiles;

/// One full [`Assignments`] message. Release 0.1 included the catalog in it.
pub(super) const OWN_WORK: &str = "assignments";
/// A sequence of length-delimited [`Assignments`] messages.
pub(super) const CATALOG: &str = "catalog";
/// The journal is rewritten once it has doubled and grown by this many more bytes.
pub(super) const JOURNAL_SLACK: usize = 64 << 10;

/// The contents of the files. `None` means unknown, so that the next save replaces the file.
#[derive(Default)]
pub(crate) struct AssignmentFiles {
    own_work: Option<Assigned>,
    catalog: Option<Assigned>,
    /// Number of bytes that may still be appended to the journal.
    journal_budget: usize,
}

impl AssignmentFiles {
    /// Reads the saved assignments. Returns `None` if they exist but are unreadable.
    pub(crate) fn load(files: &StateFiles) -> Option<Assigned> {
        let mut assigned = Assigned::default();
        let Some(own_work) = files.read(OWN_WORK) else { return Some(assigned) };
        assigned.update(Assignments::decode(&*own_work).ok().filter(|message| message.full)?);
        let journal = files.read(CATALOG).unwrap_or_default();
        let mut rest = journal.as_slice();
        // A crash can leave a partial record or zeros at the end.
        while let Ok(record) = Assignments::decode_length_delimited(&mut rest)
            && !record.changes.is_empty()
        {
            assigned.update(record);
        }
        Some(assigned)
    }

    /// Makes both files survive a power failure.
    pub(crate) fn sync(files: &StateFiles) -> io::Result<()> {
        // Sync the second file even if the first fails.
        let own_work = files.sync(OWN_WORK);
        let catalog = files.sync(CATALOG);
        own_work.and(catalog)
    }

    /// Writes what has changed since the last successful call.
    pub(crate) fn save(&mut self, files: &StateFiles, new: &Assigned) -> io::Result<()> {
        // The catalog comes first, so that a restarted agent knows the services of its tasks.
        let catalog = self.save_catalog(files, new);
        if !self.own_work.take().is_some_and(|old| has_same_work(&old, new)) {
            files.save(OWN_WORK, &own_work(new).encode_to_vec())?;
        }
        self.own_work = Some(new.clone());
        catalog
    }

    /// Appends the changes to the journal. Rewrites it if its contents are unknown, it has grown
    /// too much, or the append fails.
    fn save_catalog(&mut self, files: &StateFiles, new: &Assigned) -> io::Result<()> {
        match self.catalog.take().map(|old| journal_record(&old, new)) {
            Some(record) if record.is_empty() => {}
            Some(record)
                if record.len() <= self.journal_budget
                    && files.append(CATALOG, &record).is_ok() =>
            {
                self.journal_budget -= record.len();
            }
            _ => {
                let record = journal_record(&Assigned::default(), new);
                files.save(CATALOG, &record)?;
                self.journal_budget = record.len() + JOURNAL_SLACK;
            }
        }
        self.catalog = Some(new.clone());
        Ok(())
    }
}

fn has_same_work(old: &Assigned, new: &Assigned) -> bool {
    old.epoch == new.epoch
        && old.tasks == new.tasks
        && old.networks == new.networks
        && old.payloads == new.payloads
        && Arc::ptr_eq(&old.peers, &new.peers)
        && Arc::ptr_eq(&old.volumes, &new.volumes)
}

fn own_work(assigned: &Assigned) -> Assignments {
    let peers = assigned.peers.values().cloned().map(Change::Peer);
    let networks =
        assigned.networks.values().map(|network| Change::Network(Network::clone(network)));
    let volumes = assigned.volumes.values().cloned().map(Change::Volume);
    let payloads = assigned.payloads.keys().map(|id| Change::Payload(stub(id)));
    let tasks = assigned.tasks().cloned().map(Change::Task);
    let changes = peers.chain(networks).chain(volumes).chain(payloads).chain(tasks);
    Assignments { full: true, epoch: assigned.epoch, ..message(changes) }
}

/// Encodes the changes in the catalog. Returns no bytes if there are none.
fn journal_record(old: &Assigned, new: &Assigned) -> Vec<u8> {
    let frontend =
        |service| Change::Frontend(ServiceFrontend { password_files: BTreeMap::new(), ..service });
    let frontends = changes(&old.frontends, &new.frontends, frontend, Change::RemoveFrontend);
    let endpoints =
        changes(&old.endpoints, &new.endpoints, Change::Endpoint, Change::RemoveEndpoint);
    let containers =
        changes(&old.containers, &new.containers, Change::Container, Change::RemoveContainer);
    let record = message(frontends.chain(endpoints).chain(containers));
    if record.changes.is_empty() { Vec::new() } else { record.encode_length_delimited_to_vec() }
}

fn changes<'a, T: Clone + PartialEq>(
    old: &'a Objects<T>,
    new: &'a Objects<T>,
    set: fn(T) -> Change,
    remove: fn(String) -> Change,
) -> impl Iterator<Item = Change> {
    map_changes(old, new).map(move |(id, _, new)| match new {
        Some(object) => set(T::clone(object)),
        None => remove(id.clone()),
    })
}

pub(super) fn message(changes: impl IntoIterator<Item = Change>) -> Assignments {
    let changes = changes.into_iter().map(|change| AssignmentChange { change: Some(change) });
    Assignments { changes: changes.collect(), ..Assignments::default() }
}
