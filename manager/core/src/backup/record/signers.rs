//! Records the keys that have signed the log of a continuous backup
//! (docs/internals/continuous-backups.md#signatures).

use std::collections::BTreeSet;

use shoal_proto::NodeId;
use shoal_proto::v1::{SnapshotRecordState, VolumeSnapshot, WalChain, WalLimit, WalSigner};

use super::limits::MAX_SIGNERS;
use super::trust::applicable_record;
use super::{recorded_id, write};
use crate::clock_random::Context;
use crate::store::{Changes, SnapshotRecord, Store};

/// Returns the signers of the log that belongs to the repository at `location`, which has
/// `snapshots`. A copy of a repository also has the signers of its original.
#[must_use]
pub fn wal_signers(store: &Store, location: &str, snapshots: &[VolumeSnapshot]) -> Vec<WalSigner> {
    let listed: BTreeSet<&str> =
        snapshots.iter().map(|snapshot| recorded_id(&snapshot.id)).collect();
    let own = store.snapshot_record(location).map(|record| &**record);
    let original = applicable_record(store, location, &listed)
        .filter(|record| own.is_none_or(|own| own.id != record.id));
    original.into_iter().chain(own).flat_map(|record| record.state.wal_signers.clone()).collect()
}

/// The signers of one repository, while a report of the volume's log is applied.
pub(in crate::backup) struct Signers {
    location: String,
    all: Vec<WalSigner>,
    has_changed: bool,
}

impl Signers {
    pub(in crate::backup) fn of(store: &Store, location: &str) -> Self {
        let all = store.snapshot_record(location).map(|record| record.state.wal_signers.clone());
        Self { location: location.to_owned(), all: all.unwrap_or_default(), has_changed: false }
    }

    /// Returns whether `key` may extend the chain `id`.
    pub(in crate::backup) fn is_current(&self, id: &str, key: &str) -> bool {
        let mut unlimited = self.all.iter().filter(|signer| signer.limit.is_none());
        unlimited.any(|signer| signer.chain == id && signer.key == key)
    }

    /// Lets the `key` of `node` extend the chain `id`, which is one of `chains`, and limits the other
    /// signers of the same data to what they have reported.
    ///
    /// A node may have saved more than that, after a partition or a restore of the managers. The
    /// signers of replaced data therefore stay as they are, and so do those of the node's own earlier
    /// chains.
    pub(in crate::backup) fn hand_over(
        &mut self,
        chains: &[WalChain],
        id: &str,
        node: NodeId,
        key: &str,
    ) {
        if self.is_current(id, key) {
            return;
        }
        let find = |id: &str| chains.iter().find(|chain| chain.id == id);
        let history = find(id).map(|chain| &chain.history);

        self.all.retain(|signer| signer.chain != id || signer.key != key);
        for signer in self.all.iter_mut().filter(|signer| signer.limit.is_none()) {
            let chain = find(&signer.chain)
                .filter(|chain| Some(&chain.history) == history)
                .filter(|chain| chain.id == id || chain.node_id != node.to_string());
            signer.limit =
                chain.map(|chain| WalLimit { end: chain.end(), until: chain.saved_until });
        }
        self.all.push(WalSigner { chain: id.to_owned(), key: key.to_owned(), limit: None });
        self.has_changed = true;
    }

    /// Stores a change in the record of the volume `name`, which has `chains`.
    pub(in crate::backup) fn save(
        self,
        store: &Store,
        (name, chains): (String, &[WalChain]),
        context: &Context<'_>,
        changes: &mut Changes,
    ) {
        if !self.has_changed {
            return;
        }
        // The log begins before the first backup.
        let mut record = match store.snapshot_record(&self.location) {
            Some(stored) => SnapshotRecord::clone(stored),
            None => SnapshotRecord {
                state: SnapshotRecordState { name, outdated: true, ..Default::default() },
                ..SnapshotRecord::new(&self.location)
            },
        };

        let bases = record.state.snapshots.iter().filter_map(|entry| entry.wal_base.as_ref());
        let in_use: BTreeSet<&String> =
            bases.map(|base| &base.chain).chain(chains.iter().map(|chain| &chain.id)).collect();
        let mut signers = self.all;
        // Until the limit, an unused chain keeps its keys, because its base may still be uploading.
        if signers.len() > MAX_SIGNERS {
            signers.retain(|signer| in_use.contains(&signer.chain));
        }
        drop_oldest(&mut signers);

        record.state.wal_signers = signers;
        write(store, record, context, changes);
    }
}

/// Drops the signers beyond [`MAX_SIGNERS`]. Their log stays restorable: the next signer of its chain
/// then stands for any key, up to its own limit.
fn drop_oldest(signers: &mut Vec<WalSigner>) {
    while signers.len() > MAX_SIGNERS {
        let dropped = signers.remove(0);
        let next = signers.iter_mut().find(|signer| signer.chain == dropped.chain);
        if let Some(next) = next.filter(|next| next.limit.is_some()) {
            next.key.clear();
        }
    }
}
