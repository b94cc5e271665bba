//! Detects external changes to the engine's nftables tables, without running `nft`.

use std::time::{Duration, Instant};
use std::{io, mem};

use netlink_sys::Socket;

use super::change::Change;
use super::fingerprint::Fingerprint;
use crate::kernel::netlink::NetfilterConnection;

/// Ratio of the pause after reading intact tables to the time that it took.
const PAUSE_FACTOR: u32 = 10;
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// Baseline of the applied rules. All generations are those of
/// [`super::Connection::foreign_generation`].
#[derive(Debug, Default)]
pub(super) struct DriftDetector {
    reader: NetfilterConnection,
    /// Generation at which the tables were last known to be intact.
    verified: Option<u32>,
    /// Fingerprints of the intact tables. Without them, every external change counts as drift.
    baseline: Option<Vec<Fingerprint>>,
    next_check: Option<Instant>,
}

impl DriftDetector {
    /// Completes the fingerprints of tables that were just loaded with their rules, and makes them
    /// the baseline. `before` is the generation before the load.
    pub(super) async fn reset(
        &mut self,
        mut tables: Vec<Fingerprint>,
        rule_count: usize,
        before: Option<u32>,
    ) {
        // The load ran in `nft`, so it counts as one foreign transaction.
        self.verified = before.map(|generation| generation.wrapping_add(1));
        self.baseline = None;
        self.next_check = None;
        let read = self.read(move |socket| {
            tables.iter_mut().try_for_each(|table| table.read_chains(socket))?;
            Ok(tables)
        });
        // Another process may have flushed or added rules since the load.
        self.baseline = read.await.filter(|tables: &Vec<Fingerprint>| {
            tables.iter().map(Fingerprint::rule_count).sum::<usize>() == rule_count
        });
    }

    /// Updates the baseline after the engine has committed a change to each table.
    pub(super) fn record(&mut self, changes: &[Change]) {
        let Some(mut tables) = self.baseline.take() else { return };
        let updated = self.reader.with_socket(|socket| {
            tables.iter_mut().zip(changes).try_for_each(|(table, change)| {
                table.count_elements(change);
                change.chains.keys().try_for_each(|chain| table.read_chain(socket, chain))
            })
        });
        self.baseline = updated.is_ok().then_some(tables);
    }

    /// Returns whether the tables were modified externally. They are read only if another process
    /// has changed some rule on the host.
    pub(super) async fn has_drifted(&mut self, generation: Option<u32>) -> bool {
        let begin = Instant::now();
        let is_paused = self.next_check.is_some_and(|next| begin < next);
        if generation.is_none() || generation == self.verified || is_paused {
            return false;
        }
        let Some(tables) = self.baseline.clone() else { return true };
        let is_intact = self.read(move |socket| {
            for table in &tables {
                // Try twice, because a dump can skip or repeat entries during a transaction or while
                // a set is resized.
                if !(table.is_current(socket)? || table.is_current(socket)?) {
                    return Ok(false);
                }
            }
            Ok(true)
        });
        if is_intact.await != Some(true) {
            return true;
        }
        self.verified = generation;
        self.next_check = Some(begin + (begin.elapsed() * PAUSE_FACTOR).min(MAX_PAUSE));
        false
    }

    /// Ends the pause between checks.
    #[cfg(test)]
    pub(super) fn resume(&mut self) {
        self.next_check = None;
    }

    /// Runs dumps on a blocking thread, because their duration grows with the tables.
    async fn read<T: Send + 'static>(
        &mut self,
        dumps: impl FnOnce(&Socket) -> io::Result<T> + Send + 'static,
    ) -> Option<T> {
        let mut reader = mem::take(&mut self.reader);
        let task = tokio::task::spawn_blocking(move || (reader.with_socket(dumps), reader));
        let (result, reader) = task.await.ok()?;
        self.reader = reader;
        result.inspect_err(|error| tracing::debug!(%error, "cannot read the nftables rules")).ok()
    }
}
