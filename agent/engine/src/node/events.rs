//! Docker-compatible events for this node's containers, volumes and images. As in Docker, they are
//! kept only in memory and are lost when the agent restarts.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use prost::Message as _;
use shoal_proto::api::time::{system_time, timestamp};
use shoal_proto::v1::{HistoryAttribute, HistoryEntry, WatchHistoryRequest};
use tokio::sync::watch;
use tokio_stream::Stream;

/// Maximum number of events kept.
const MAX_EVENTS: usize = 10_000;
/// Maximum total size of the events, each of which repeats its container's labels.
const MAX_BYTES: usize = 8 << 20;

type Entries = Pin<Box<dyn Stream<Item = HistoryEntry> + Send>>;

#[derive(Default)]
struct Buffer {
    entries: VecDeque<Arc<HistoryEntry>>,
    bytes: usize,
}

#[derive(Default)]
pub(crate) struct EventLog {
    buffer: Mutex<Buffer>,
    /// Sequence number of the latest event.
    newest: watch::Sender<u64>,
}

impl EventLog {
    /// Records a container event. As in Docker, the labels are included as attributes.
    pub(crate) fn add_container(
        &self,
        action: &str,
        container: (&str, &str),
        image: &str,
        mut labels: BTreeMap<String, String>,
        more: &[(&str, String)],
    ) {
        labels.insert("image".to_owned(), image.to_owned());
        labels.extend(more.iter().map(|(name, value)| ((*name).to_owned(), value.clone())));
        self.add("container", action, container, labels);
    }

    pub(crate) fn add(
        &self,
        kind: &str,
        action: &str,
        (id, name): (&str, &str),
        attributes: impl IntoIterator<Item = (String, String)>,
    ) {
        let now = SystemTime::now();
        let nanos = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        let attributes = attributes.into_iter();
        let attributes = attributes.map(|(name, value)| HistoryAttribute { name, value }).collect();
        let mut buffer = self.buffer.lock();
        // Use the time so that numbers keep increasing across agent restarts, because clients
        // resume from their last number.
        let min_number = *self.newest.borrow() + 1;
        let number = u64::try_from(nanos).unwrap_or(u64::MAX).max(min_number);
        let entry = HistoryEntry {
            number,
            time: Some(timestamp(now)),
            kind: kind.to_owned(),
            action: action.to_owned(),
            id: id.to_owned(),
            name: name.to_owned(),
            attributes,
            author: None,
        };
        buffer.bytes += entry.encoded_len();
        buffer.entries.push_back(Arc::new(entry));
        while (buffer.entries.len() > MAX_EVENTS || buffer.bytes > MAX_BYTES)
            && let Some(oldest) = buffer.entries.pop_front()
        {
            buffer.bytes -= oldest.encoded_len();
        }
        self.newest.send_replace(number);
    }

    fn next_after(&self, number: u64) -> Option<Arc<HistoryEntry>> {
        let entries = &self.buffer.lock().entries;
        entries.get(entries.partition_point(|entry| entry.number <= number)).cloned()
    }

    /// Streams matching events until the request's `until` time, if any.
    pub(crate) fn watch(self: Arc<Self>, request: WatchHistoryRequest) -> Entries {
        let since = request.since.as_ref().map(system_time);
        let until = request.until.as_ref().map(system_time);
        let is_wanted = move |entry: &HistoryEntry| {
            let time = entry.time.as_ref().map_or(UNIX_EPOCH, system_time);
            since.is_none_or(|since| time >= since) && until.is_none_or(|until| time <= until)
        };
        let mut newest = self.newest.subscribe();
        let mut last = match (request.after, since) {
            (0, None) => *newest.borrow(),
            (after, _) => after,
        };
        Box::pin(async_stream::stream! {
            loop {
                newest.mark_unchanged();
                let left = until.map(|until| until.duration_since(SystemTime::now()));
                while let Some(entry) = self.next_after(last) {
                    last = entry.number;
                    if is_wanted(&entry) {
                        yield (*entry).clone();
                    }
                }
                if left.as_ref().is_some_and(Result::is_err) {
                    return;
                }
                let left = left.and_then(Result::ok).unwrap_or_default();
                tokio::select! {
                    // The sender is in `self`.
                    _ = newest.changed() => {}
                    () = tokio::time::sleep(left), if until.is_some() => {}
                }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio_stream::StreamExt;

    use super::*;

    #[tokio::test]
    async fn resumes_after_last_event() {
        let history = Arc::new(EventLog::default());
        let add = |name: &str| history.add("volume", "create", (name, name), []);
        add("a");
        let watch = |since: bool, after| {
            let now = Some(timestamp(SystemTime::now()));
            let since = since.then(|| timestamp(UNIX_EPOCH));
            let request = WatchHistoryRequest { since, until: now, after };
            Arc::clone(&history).watch(request).collect::<Vec<_>>()
        };
        let first = watch(true, 0).await;
        assert_eq!(first.len(), 1);
        add("b");
        let next = watch(true, first[0].number).await;
        assert_eq!(next.iter().map(|entry| entry.name.as_str()).collect::<Vec<_>>(), ["b"]);
        assert!(watch(false, 0).await.is_empty(), "past events are omitted without since");
        let request = WatchHistoryRequest::default();
        let mut live = Arc::clone(&history).watch(request);
        let (received, ()) = tokio::join!(live.next(), async { add("c") });
        assert_eq!(received.unwrap().name, "c");
    }
}
