//! The lines that the leader relays. They stay in their batch, and are passed on as ranges of it.

use std::ops::Range;
use std::sync::Arc;

use shoal_proto::api::log_batch::LogLine;
use shoal_proto::v1::LogBatch;
use tokio::sync::OwnedSemaphorePermit;

use super::LogOwner;

/// A batch from a node, with verified sources.
pub(super) struct Received {
    pub(super) request_id: String,
    pub(super) batch: LogBatch,
    /// The log of each source of the batch, or `None` if the source was rejected.
    pub(super) owners: Vec<Option<LogOwner>>,
    /// The node's error, if the only line of the batch stands for it.
    pub(super) error: String,
    /// The batch's share of the request's byte budget.
    pub(super) permit: Option<OwnedSemaphorePermit>,
}

/// Consecutive lines of one batch.
pub(crate) struct Lines {
    received: Arc<Received>,
    range: Range<usize>,
}

impl Lines {
    /// Returns all well-formed lines of a batch.
    pub(super) fn new(received: Received) -> Self {
        let range = 0..received.batch.lines().count();
        Self { received: Arc::new(received), range }
    }

    /// Returns the ID of the request that these lines answer.
    pub(crate) fn request_id(&self) -> &str {
        &self.received.request_id
    }

    /// Returns the error that the only line stands for, if it does.
    pub(crate) fn error(&self) -> Option<&str> {
        Some(self.received.error.as_str()).filter(|error| !error.is_empty())
    }

    /// Returns each line with its log, or with `None` if its source was rejected.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Option<LogOwner>, LogLine<'_>)> {
        let Received { batch, owners, .. } = &*self.received;
        self.range.clone().filter_map(move |index| {
            let line = batch.line(index)?;
            Some((*owners.get(batch.source_indexes[index] as usize)?, line))
        })
    }

    pub(super) fn count(&self) -> usize {
        self.range.len()
    }

    /// Returns the time of the first line, in nanoseconds since the Unix epoch.
    pub(super) fn first_time(&self) -> Option<u64> {
        self.times().first().copied()
    }

    /// Removes and returns the leading lines up to the time `until`, but at most `limit` lines.
    pub(super) fn take_until(&mut self, until: u64, limit: usize) -> Self {
        let count = self.times().iter().take(limit).take_while(|time| **time <= until).count();
        let taken = self.range.start..self.range.start + count;
        self.range.start = taken.end;
        Self { received: Arc::clone(&self.received), range: taken }
    }

    fn times(&self) -> &[u64] {
        &self.received.batch.times[self.range.clone()]
    }
}

#[cfg(test)]
impl Received {
    /// Returns a batch with an empty line at each of `times`.
    pub(super) fn with_times(request_id: &str, times: &[u64]) -> Self {
        let batch = LogBatch {
            sources: vec![shoal_proto::v1::LogSource::default()],
            source_indexes: vec![0; times.len()],
            times: times.to_vec(),
            ends: vec![0; times.len()],
            text: Vec::new(),
        };
        let request_id = request_id.to_owned();
        Self { request_id, batch, owners: vec![None], error: String::new(), permit: None }
    }
}
