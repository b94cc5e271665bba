//! Streams past and live cluster events.

use std::pin::Pin;
use std::time::SystemTime;

use shoal_proto::api::time::system_time;
use shoal_proto::v1::{HistoryEntry, WatchHistoryRequest};
use tokio::sync::broadcast::error::RecvError;
use tokio_stream::Stream;
use tonic::Status;

use crate::raft::Raft;

type Entries = Pin<Box<dyn Stream<Item = Result<HistoryEntry, Status>> + Send>>;

/// Streams the requested events until the request's `until` time.
pub(super) fn stream(raft: Raft, request: WatchHistoryRequest) -> Entries {
    let since = request.since.as_ref().map(system_time);
    let until = request.until.as_ref().map(system_time);
    let is_wanted = move |entry: &HistoryEntry| {
        let time = entry.time.as_ref().map_or(SystemTime::UNIX_EPOCH, system_time);
        since.is_none_or(|since| time >= since) && until.is_none_or(|until| time <= until)
    };
    Box::pin(async_stream::try_stream! {
        let (store, mut commits) = raft.commits();
        let newest = store.history(0).last().map_or(0, |entry| entry.number);
        let mut last = match (request.after, since) {
            (0, None) => newest,
            (after, _) => after,
        };
        let mut entries = store.history(last);
        drop(store);
        loop {
            for entry in entries {
                last = entry.number;
                if is_wanted(&entry) {
                    yield (*entry).clone();
                }
            }
            let left = until.map(|until| until.duration_since(SystemTime::now()));
            if left.as_ref().is_some_and(Result::is_err) {
                return;
            }
            let left = left.and_then(Result::ok).unwrap_or_default();
            let commit = tokio::select! {
                commit = commits.recv() => commit,
                () = tokio::time::sleep(left), if until.is_some() => return,
            };
            entries = match commit {
                Ok(commit) => commit.store.history(last),
                Err(RecvError::Lagged(_)) => raft.store().history(last),
                Err(RecvError::Closed) => Err(Status::unavailable("this manager is shutting down; try again"))?,
            };
        }
    })
}
