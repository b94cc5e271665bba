//! Streams past and live cluster events.

use std::pin::Pin;
use std::sync::Arc;
use std::time::SystemTime;

use shoal_core::store::Store;
use shoal_proto::api::time::system_time;
use shoal_proto::v1::{HistoryEntry, WatchHistoryRequest};
use tokio_stream::Stream;
use tonic::Status;

use super::error::shutting_down;
use crate::linearizable_read::quorum_lost;
use crate::raft::Raft;

type Entries = Pin<Box<dyn Stream<Item = Result<HistoryEntry, Status>> + Send>>;

/// Streams the requested events until the request's `until` time.
pub(super) fn stream(raft: Raft, request: WatchHistoryRequest, allows_stale: bool) -> Entries {
    let since = request.since.as_ref().map(system_time);
    let until = request.until.as_ref().map(system_time);
    let is_wanted = move |entry: &HistoryEntry| {
        let time = entry.time.as_ref().map_or(SystemTime::UNIX_EPOCH, system_time);
        since.is_none_or(|since| time >= since) && until.is_none_or(|until| time <= until)
    };

    Box::pin(async_stream::try_stream! {
        // The number of the last entry that was handled.
        let mut last = match (request.after, since) {
            // A request without a starting point gets only new events, so skip the history.
            (0, None) => raft.store().history(0).last().map_or(0, |entry| entry.number),
            (after, _) => after,
        };
        let mut quorum_lost = Box::pin(quorum_lost(&raft));

        loop {
            let (index, entries) = entries_after(&raft.store(), last)?;
            for entry in entries {
                last = entry.number;
                if is_wanted(&entry) {
                    yield (*entry).clone();
                }
            }

            let now = SystemTime::now();
            if until.is_some_and(|until| until < now) {
                return;
            }

            let time_left = until.unwrap_or(now).duration_since(now).unwrap_or_default();
            let changed = tokio::select! {
                is_running = raft.store_until(|store| store.version() != index) => {
                    if is_running { Ok(()) } else { Err(shutting_down()) }
                }
                status = &mut quorum_lost, if !allows_stale => Err(status),
                () = tokio::time::sleep(time_left), if until.is_some() => return,
            };
            changed?;
        }
    })
}

/// Returns the store's Raft index and the entries after number `last`. Fails if some of them have
/// expired, unless `last` is 0.
fn entries_after(store: &Store, last: u64) -> Result<(u64, Vec<Arc<HistoryEntry>>), Status> {
    let entries = store.history(last);
    // Entries are numbered consecutively, so the newest number shows how many were recorded.
    let recorded = entries.last().map_or(0, |newest| newest.number - last);
    let retained = entries.len() as u64;
    let expired = recorded - retained;
    if last > 0 && expired > 0 {
        return Err(Status::out_of_range(format!(
            "{expired} events expired before they were read; restart the stream from a point in time"
        )));
    }
    Ok((store.version(), entries))
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::StoreSnapshot;

    use super::*;

    #[test]
    fn resuming_across_expired_entries_fails() {
        let history = [1, 4, 5].map(|number| HistoryEntry { number, ..Default::default() }).into();
        let store = Store::restore(StoreSnapshot { history, ..Default::default() }).unwrap();
        let count = |last| entries_after(&store, last).ok().map(|(_, entries)| entries.len());
        assert_eq!([0, 1, 2, 3, 5, 9].map(count), [Some(3), None, None, Some(2), Some(0), Some(0)]);
    }
}
