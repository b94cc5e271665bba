//! Stores the requests that this node's ingress has logged, with one log per service and class.
//!
//! The logs have the format of container logs, so that the same readers serve them. They belong to a
//! service's ID, so the next owner of its name cannot read them. See docs/internals/logs.md#requests.

mod eviction;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_ingress::proxy::RequestRecord;
use shoal_lock::Mutex;
use shoal_proto::ServiceId;
use shoal_proto::api::request_log::{RequestClass, RequestLine, RequestOutcome, RequestSelector};
use shoal_runtime::{LineFilter, LogAppender, LogQuery};
use shoal_spawn::sync::Modify as _;
use tokio::sync::{Notify, watch};

/// Size in bytes at which a file is rotated.
const MAX_FILE_BYTES: u64 = 2 << 20;
/// Maximum number of files of one log.
const MAX_FILES: u32 = 3;
/// Maximum size in bytes of all request logs of the node.
const MAX_TOTAL_BYTES: u64 = 1 << 30;
/// Interval at which old files are deleted.
const EVICTION_INTERVAL: Duration = Duration::from_secs(3600);
/// Number of written bytes after which the total size is checked.
const MAX_UNCHECKED_BYTES: usize = 16 << 20;

/// The request logs of this node. Clones share their state.
#[derive(Clone)]
pub struct RequestLogs(Arc<Shared>);

struct Shared {
    /// The parent of the services' directories.
    root: PathBuf,
    /// Locked during file operations.
    writers: Mutex<Writers>,
    /// The IDs of the services that have a directory.
    services: watch::Sender<BTreeSet<String>>,
    /// The IDs of the services whose directories are to be deleted.
    discarded: Mutex<BTreeSet<String>>,
    needs_eviction: Notify,
}

#[derive(Default)]
struct Writers {
    open: BTreeMap<(String, RequestClass), LogAppender>,
    /// The number of requests that were dropped because their log could not be opened.
    unwritten: BTreeMap<(String, RequestClass), u64>,
    /// The bytes written since the last eviction.
    unchecked_bytes: usize,
}

impl RequestLogs {
    /// Finds the logs under `root`, which is created with the first line.
    pub(crate) fn open(root: PathBuf) -> Self {
        let services = watch::Sender::new(stored_services(&root));
        Self(Arc::new(Shared {
            root,
            writers: Mutex::default(),
            services,
            discarded: Mutex::default(),
            needs_eviction: Notify::new(),
        }))
    }

    /// Subscribes to the IDs of the services that have request logs on this node.
    pub fn services(&self) -> watch::Receiver<BTreeSet<String>> {
        self.0.services.subscribe()
    }

    /// Returns the logs of a service that can have selected requests, each with the query for them.
    /// The filter of `query` is applied to the text form of a request.
    pub fn select(
        &self,
        service: ServiceId,
        selector: &RequestSelector,
        query: &LogQuery,
    ) -> Vec<(PathBuf, LogQuery)> {
        let filter = Filter { selector: selector.clone(), search: query.filter.clone() };
        let query = LogQuery { filter: Some(Arc::new(filter)), ..query.clone() };
        let dir = self.0.root.join(service.to_string());
        let classes = RequestClass::ALL.into_iter().filter(|class| selector.includes(*class));
        classes.map(|class| (dir.join(file_name(class)), query.clone())).collect()
    }

    /// Appends a line, or counts it if the disk is full. Blocks.
    pub(crate) fn append(&self, record: RequestRecord) {
        // The proxy is not trusted with a path.
        if record.service_id.parse::<ServiceId>().is_err() {
            return;
        }
        let key = (record.service_id, record.class);
        let mut writers = self.0.writers.lock();
        let Writers { open, unwritten, unchecked_bytes } = &mut *writers;

        let Ok(mut log) = open.remove(&key).map_or_else(|| self.create(&key.0, key.1), Ok) else {
            let count = unwritten.entry(key).or_default();
            *count = count.saturating_add(request_count(&record.line));
            return;
        };
        let earlier = unwritten.remove(&key).map(|dropped| RequestLine::Dropped { dropped });
        for line in earlier.into_iter().chain([record.line]) {
            let encoded = serde_json::to_vec(&line).unwrap_or_default();
            log.append(&encoded, record.time);
            *unchecked_bytes += encoded.len();
        }
        open.insert(key, log);

        if *unchecked_bytes > MAX_UNCHECKED_BYTES {
            self.0.needs_eviction.notify_one();
        }
    }

    fn create(&self, service_id: &str, class: RequestClass) -> io::Result<LogAppender> {
        let dir = self.0.root.join(service_id);
        DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        self.0.services.modify_if(|services| services.insert(service_id.to_owned()));
        LogAppender::open(&dir.join(file_name(class)), MAX_FILE_BYTES, MAX_FILES)
    }

    /// Schedules the deletion of the logs of services that no longer exist.
    pub fn discard(&self, service_ids: &[String]) {
        let stored = self.0.services.borrow().clone();
        for id in service_ids.iter().filter(|id| stored.contains(*id)) {
            self.0.discarded.lock().insert(id.clone());
            self.0.needs_eviction.notify_one();
        }
    }

    /// Deletes discarded and old logs, and the oldest beyond the node's limit. Never returns.
    pub(crate) async fn enforce_limits(&self) {
        loop {
            let logs = self.clone();
            let _ =
                shoal_spawn::blocking(move || logs.evict(SystemTime::now(), MAX_TOTAL_BYTES)).await;
            let _ = tokio::time::timeout(EVICTION_INTERVAL, self.0.needs_eviction.notified()).await;
        }
    }

    fn evict(&self, now: SystemTime, max_bytes: u64) {
        let discarded = std::mem::take(&mut *self.0.discarded.lock());
        let mut writers = self.0.writers.lock();
        writers.unchecked_bytes = 0;
        writers.unwritten.retain(|(service, _), _| !discarded.contains(service));

        let changed = eviction::evict(&self.0.root, &discarded, now, max_bytes);
        // A writer may have lost its file.
        writers.open.retain(|(service, _), _| !changed.contains(service));
        if !changed.is_empty() {
            self.0.services.send_replace(stored_services(&self.0.root));
        }
    }
}

/// Selects requests, and every line that tells of missing requests.
#[derive(Debug)]
struct Filter {
    selector: RequestSelector,
    search: Option<Arc<dyn LineFilter>>,
}

impl LineFilter for Filter {
    fn matches(&self, line: &[u8]) -> bool {
        if RequestOutcome::parse(line).is_some_and(|outcome| !self.selector.matches(outcome)) {
            return false;
        }
        self.search.as_ref().is_none_or(|search| match RequestLine::parse(line) {
            RequestLine::Request(request) => search.matches(request.to_string().as_bytes()),
            RequestLine::Dropped { .. } | RequestLine::Notice { .. } => true,
        })
    }

    fn is_note(&self, line: &[u8]) -> bool {
        RequestOutcome::parse(line).is_none()
    }
}

fn file_name(class: RequestClass) -> &'static str {
    match class {
        RequestClass::Failed => "failed",
        RequestClass::Slow => "slow",
        RequestClass::Other => "other",
    }
}

/// Returns the number of requests that `line` stands for.
fn request_count(line: &RequestLine) -> u64 {
    match line {
        RequestLine::Request(_) => 1,
        RequestLine::Dropped { dropped } => *dropped,
        RequestLine::Notice { .. } => 0,
    }
}

fn stored_services(root: &Path) -> BTreeSet<String> {
    let dirs = fs::read_dir(root).into_iter().flatten().flatten();
    dirs.filter_map(|dir| dir.file_name().into_string().ok()).collect()
}
