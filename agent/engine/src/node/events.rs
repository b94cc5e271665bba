//! Docker-compatible events for this node's containers, volumes and images. As in Docker, they are
//! kept only in memory and are lost when the agent restarts.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use oci_spec::image::ImageConfiguration;
use prost::Message as _;
use shoal_lock::Mutex;
use shoal_proto::api::time::{system_time, timestamp};
use shoal_proto::v1::{HistoryAttribute, HistoryEntry, WatchHistoryRequest};
use tokio::sync::watch;
use tokio_stream::Stream;

/// Maximum number of events kept.
const MAX_EVENTS: usize = 10_000;
/// Maximum total size of the events, each of which repeats its container's labels.
const MAX_BYTES: usize = 8 << 20;
/// Maximum total size of the image labels in one event.
const MAX_IMAGE_LABEL_BYTES: usize = 32 << 10;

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
    /// The labels that each container inherits from its image, by container ID.
    image_labels: Mutex<BTreeMap<String, Vec<(String, String)>>>,
}

/// Returns whether a label identifies a container's service or stack. Images must not be able to
/// spoof these labels.
pub(crate) fn is_ownership_label(label: &str) -> bool {
    let families = ["com.docker.swarm.", "com.docker.stack.", "com.docker.compose."];
    families.iter().any(|family| label.starts_with(family))
}

/// Returns the labels of an image that become attributes of events. Oversized labels would displace
/// the events of other containers.
fn labels_of(image: &ImageConfiguration) -> Vec<(String, String)> {
    let labels = image.config().iter().flat_map(|config| config.labels().iter().flatten());
    let mut labels: Vec<_> = labels.filter(|(name, _)| !is_ownership_label(name)).collect();
    // Keep the smallest labels that fit.
    labels.sort_by_key(|&(name, value)| (name.len() + value.len(), name));
    let mut bytes = 0;
    labels.retain(|(name, value)| {
        bytes += name.len() + value.len();
        bytes <= MAX_IMAGE_LABEL_BYTES
    });
    labels.into_iter().map(|(name, value)| (name.clone(), value.clone())).collect()
}

impl EventLog {
    /// Includes the labels of `image` in the later events of the container `id`.
    pub(crate) fn set_image_labels(&self, id: &str, image: &ImageConfiguration) {
        let labels = labels_of(image);
        if !labels.is_empty() {
            self.image_labels.lock().insert(id.to_owned(), labels);
        }
    }

    /// Frees the labels of a removed container.
    pub(crate) fn remove_image_labels(&self, id: &str) {
        self.image_labels.lock().remove(id);
    }

    /// Records an event of the image with the given ID and name.
    pub(crate) fn add_image(
        &self,
        action: &str,
        image: (&str, &str),
        config: Option<&ImageConfiguration>,
    ) {
        self.add("image", action, image, config.into_iter().flat_map(labels_of));
    }

    /// Records an event of a volume.
    pub(crate) fn add_volume(&self, action: &str, name: &str, more: &[(&str, &str)]) {
        let all = [("driver", "local")].into_iter().chain(more.iter().copied());
        self.add(
            "volume",
            action,
            (name, ""),
            all.map(|(key, value)| (key.to_owned(), value.to_owned())),
        );
    }

    /// Records that unused objects of a kind were removed.
    pub(crate) fn add_prune(&self, kind: &str, freed_bytes: u64) {
        self.add(kind, "prune", ("", ""), [("reclaimed".to_owned(), freed_bytes.to_string())]);
    }

    /// Records a container event. As in Docker, the labels are included as attributes.
    pub(crate) fn add_container(
        &self,
        action: &str,
        container: (&str, &str),
        image: &str,
        mut labels: BTreeMap<String, String>,
        more: &[(&str, String)],
    ) {
        for (name, value) in self.image_labels.lock().get(container.0).into_iter().flatten() {
            labels.entry(name.clone()).or_insert_with(|| value.clone());
        }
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
        // Without a starting point, stream only new events.
        let mut last = match (request.after, since) {
            (0, None) => *newest.borrow(),
            (after, _) => after,
        };
        Box::pin(async_stream::stream! {
            loop {
                newest.mark_unchanged();
                // Read the clock first, so that no event before `until` is missed.
                let remaining = until.map(|until| until.duration_since(SystemTime::now()));
                while let Some(entry) = self.next_after(last) {
                    last = entry.number;
                    if is_wanted(&entry) {
                        yield (*entry).clone();
                    }
                }
                let has_expired = remaining.as_ref().is_some_and(Result::is_err);
                if has_expired {
                    return;
                }
                let remaining = remaining.and_then(Result::ok).unwrap_or_default();
                tokio::select! {
                    // The sender is in `self`.
                    _ = newest.changed() => {}
                    () = tokio::time::sleep(remaining), if until.is_some() => {}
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
