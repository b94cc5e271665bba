//! Progress reporting for pulls and pushes.
//!
//! Transfers update [`Counter`]s, and each waiter polls them for changes. A slow waiter therefore
//! never blocks a transfer, and a waiter that joins late still sees the full state.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::oci::digest::Digest;

/// Interval between progress updates.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);

/// A progress event of a pull or push.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PullEvent {
    /// The reference was resolved to this manifest or index digest.
    Resolved(Digest),
    /// A layer's progress changed.
    Layer(LayerProgress),
}

/// The transfer progress of one layer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LayerProgress {
    /// The layer's digest in the manifest. For a push it is the diff ID, as in Docker.
    pub digest: Digest,
    /// The current state of the transfer.
    pub state: LayerState,
    /// The number of bytes transferred or compressed so far.
    pub current: u64,
    /// The compressed size in bytes, or the uncompressed size while the layer is being compressed.
    pub total: u64,
}

/// The state of a layer transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum LayerState {
    /// Queued behind other layers.
    Waiting,
    /// Being downloaded, verified and unpacked.
    Downloading,
    /// Already present at the destination.
    Exists,
    /// The transfer is complete.
    Done,
    /// Being uploaded to a registry.
    Uploading,
    /// Mounted from another repository of the registry.
    Mounted,
    /// Being compressed for upload.
    Packing,
}

/// The live state and byte count of a layer transfer.
#[derive(Debug, Default)]
pub(crate) struct Counter {
    state: AtomicU8,
    current: AtomicU64,
}

impl Counter {
    pub(crate) fn add(&self, bytes: u64) {
        self.current.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn set(&self, state: LayerState) {
        self.state.store(state as u8, Ordering::Relaxed);
    }

    /// Resets the byte count to the offset at which the transfer resumes.
    pub(crate) fn rewind(&self, to: u64) {
        self.current.store(to, Ordering::Relaxed);
    }

    pub(crate) fn current(&self) -> u64 {
        self.current.load(Ordering::Relaxed)
    }

    fn get(&self) -> (LayerState, u64) {
        let state = match self.state.load(Ordering::Relaxed) {
            0 => LayerState::Waiting,
            1 => LayerState::Downloading,
            2 => LayerState::Exists,
            4 => LayerState::Uploading,
            5 => LayerState::Mounted,
            6 => LayerState::Packing,
            _ => LayerState::Done,
        };
        (state, self.current())
    }
}

/// The progress of one layer within a pull. If another pull is already fetching the layer, its
/// counter is shared.
#[derive(Debug)]
pub(crate) struct LayerTracker {
    digest: Digest,
    total: AtomicU64,
    counter: shoal_lock::Mutex<Arc<Counter>>,
}

impl LayerTracker {
    pub(crate) fn new(digest: Digest, total: u64) -> Self {
        Self { digest, total: total.into(), counter: shoal_lock::Mutex::default() }
    }

    /// Returns the total number of bytes to transfer or compress.
    pub(crate) fn total(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }

    pub(crate) fn set_total(&self, bytes: u64) {
        self.total.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn counter(&self) -> Arc<Counter> {
        Arc::clone(&self.counter.lock())
    }

    /// Reports the progress of `counter`, which belongs to a shared transfer, from now on.
    pub(crate) fn follow(&self, counter: Arc<Counter>) {
        *self.counter.lock() = counter;
    }
}

/// The shared progress state of one pull or push.
#[derive(Debug, Default)]
pub(crate) struct PullTracker {
    pub(crate) resolved: OnceLock<Digest>,
    pub(crate) rows: OnceLock<Vec<LayerTracker>>,
}

/// The progress already reported to one waiter.
#[derive(Default)]
struct Reported {
    resolved: bool,
    /// State and byte count of each layer, by index.
    rows: HashMap<usize, (LayerState, u64)>,
}

impl PullTracker {
    /// Emits an event for everything that changed since `seen`.
    fn report_changes(&self, seen: &mut Reported, mut on_event: impl FnMut(PullEvent)) {
        if let Some(digest) = self.resolved.get().filter(|_| !seen.resolved) {
            seen.resolved = true;
            on_event(PullEvent::Resolved(digest.clone()));
        }
        for (number, row) in self.rows.get().into_iter().flatten().enumerate() {
            let (state, bytes) = row.counter().get();
            let previous = seen.rows.insert(number, (state, bytes));
            if previous != Some((state, bytes)) {
                let total = row.total();
                on_event(PullEvent::Layer(LayerProgress {
                    digest: row.digest.clone(),
                    state,
                    current: if state == LayerState::Done { total } else { bytes },
                    total,
                }));
            }
        }
    }
}

/// Awaits `work` while reporting its progress periodically.
pub(crate) async fn follow<T>(
    tracker: &PullTracker,
    work: impl Future<Output = T>,
    mut on_event: impl FnMut(PullEvent),
) -> T {
    let mut seen = Reported::default();
    let mut ticks = tokio::time::interval(REPORT_INTERVAL);
    let result = {
        tokio::pin!(work);
        loop {
            tokio::select! {
                result = &mut work => break result,
                _ = ticks.tick() => tracker.report_changes(&mut seen, &mut on_event),
            }
        }
    };
    tracker.report_changes(&mut seen, &mut on_event);
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_waiter_receives_each_change_once() {
        let tracker = PullTracker::default();
        let (mut early, mut late) = (Reported::default(), Reported::default());
        let poll = |seen: &mut Reported| {
            let mut events = Vec::new();
            tracker.report_changes(seen, |event| events.push(event));
            events
        };
        assert!(poll(&mut early).is_empty());
        tracker.resolved.set(Digest::of(b"m")).unwrap();
        tracker.rows.set(vec![LayerTracker::new(Digest::of(b"l"), 10)]).unwrap();
        assert_eq!(poll(&mut early).len(), 2);
        let counter = tracker.rows.get().unwrap()[0].counter();
        counter.set(LayerState::Downloading);
        counter.add(4);
        let PullEvent::Layer(layer) = poll(&mut early).remove(0) else { panic!("not a layer") };
        assert_eq!((layer.state, layer.current, layer.total), (LayerState::Downloading, 4, 10));
        assert!(poll(&mut early).is_empty());
        assert_eq!(poll(&mut late).len(), 2);
    }
}
