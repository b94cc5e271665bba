//! Deduplicates identical steps that are in flight, so that one runs and the others wait for its
//! result. Stages and concurrent builds often start with the same steps.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use shoal_spawn::sync::{Mutex, MutexGuard};

use crate::build::copy::layer::StepOutcome;
use crate::concurrency::cancel::{CancelToken, Cancelled};
use crate::oci::digest::Digest;

/// Interval at which a blocking thread retries the lock.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The result of a step, once available. The lock holder runs the step. If it fails or is
/// cancelled, the next waiter takes over.
pub(in crate::build) type InflightStep = Mutex<Option<StepOutcome>>;

/// The in-flight steps of all builds, keyed by operation and inputs.
#[derive(Default)]
pub(crate) struct InflightSteps(shoal_lock::Mutex<BTreeMap<Digest, Weak<InflightStep>>>);

impl InflightSteps {
    fn entry(&self, step: &Digest) -> Arc<InflightStep> {
        let mut all = self.0.lock();
        if let Some(entry) = all.get(step).and_then(Weak::upgrade) {
            return entry;
        }
        all.retain(|_, entry| entry.strong_count() > 0);
        let entry = Arc::default();
        all.insert(step.clone(), Arc::downgrade(&entry));
        entry
    }
}

/// The steps of one build. Their results stay available to other builds until this build ends,
/// after which the cache provides them.
#[derive(Default)]
pub(in crate::build) struct BuildInflightSteps(
    shoal_lock::Mutex<BTreeMap<(Digest, bool), Arc<InflightStep>>>,
);

impl BuildInflightSteps {
    /// Returns the entry for `step`. If `no_cache` is set, it is not shared with other builds.
    pub(in crate::build) fn entry(
        &self,
        step: Digest,
        no_cache: bool,
        all: &InflightSteps,
    ) -> Arc<InflightStep> {
        let mut steps = self.0.lock();
        let entry = steps.entry((step, no_cache));
        let find =
            |(step, _): &(Digest, bool)| if no_cache { Arc::default() } else { all.entry(step) };
        Arc::clone(entry.or_insert_with_key(find))
    }
}

/// Locks `entry` from a blocking thread, polling so that the wait can be cancelled.
pub(in crate::build) fn wait<'a>(
    entry: &'a InflightStep,
    stop: &CancelToken,
) -> Result<MutexGuard<'a, Option<StepOutcome>>, Cancelled> {
    loop {
        stop.check()?;
        if let Ok(guard) = entry.try_lock() {
            return Ok(guard);
        }
        thread::sleep(POLL_INTERVAL);
    }
}
