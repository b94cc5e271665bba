//! Deduplicates identical steps that are in flight, so that one runs and the others wait for its
//! result. Stages and concurrent builds often start with the same steps.

use std::collections::BTreeMap;
use std::sync::{self, Arc, PoisonError, Weak};
use std::thread;
use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard};

use crate::build::copy::layer::Done;
use crate::oci::digest::Digest;
use crate::task::cancel::{Stop, Stopped};

/// Interval at which a blocking thread retries the lock.
const PAUSE: Duration = Duration::from_millis(5);

/// The result of a step, once available. The lock holder runs the step. If it fails or is
/// cancelled, the next waiter takes over.
pub(in crate::build) type Twin = Mutex<Option<Done>>;

/// The in-flight steps of all builds, keyed by operation and inputs.
#[derive(Default)]
pub(crate) struct Twins(sync::Mutex<BTreeMap<Digest, Weak<Twin>>>);

impl Twins {
    fn of(&self, step: &Digest) -> Arc<Twin> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(twin) = all.get(step).and_then(Weak::upgrade) {
            return twin;
        }
        all.retain(|_, twin| twin.strong_count() > 0);
        let twin = Arc::default();
        all.insert(step.clone(), Arc::downgrade(&twin));
        twin
    }
}

/// The steps of one build. Their results stay available to other builds until this build ends,
/// after which the cache provides them.
#[derive(Default)]
pub(in crate::build) struct OwnTwins(sync::Mutex<BTreeMap<(Digest, bool), Arc<Twin>>>);

impl OwnTwins {
    /// Returns the entry for `step`. If `is_fresh` is set, it is not shared with other builds.
    pub(in crate::build) fn of(&self, step: Digest, is_fresh: bool, all: &Twins) -> Arc<Twin> {
        let mut own = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let twin = own.entry((step, is_fresh));
        let find =
            |(step, _): &(Digest, bool)| if is_fresh { Arc::default() } else { all.of(step) };
        Arc::clone(twin.or_insert_with_key(find))
    }
}

/// Locks `twin` from a blocking thread, polling so that the wait can be cancelled.
pub(in crate::build) fn wait<'a>(
    twin: &'a Twin,
    stop: &Stop,
) -> Result<MutexGuard<'a, Option<Done>>, Stopped> {
    loop {
        stop.check()?;
        if let Ok(held) = twin.try_lock() {
            return Ok(held);
        }
        thread::sleep(PAUSE);
    }
}
