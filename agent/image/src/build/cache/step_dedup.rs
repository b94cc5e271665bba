//! Steps under way, so that whoever has the same to do waits instead of doing it once more: stages often begin alike,
//! and so do builds that run at the same time.

use std::collections::BTreeMap;
use std::sync::{self, Arc, PoisonError, Weak};
use std::thread;
use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard};

use crate::build::copy::layer::Done;
use crate::oci::digest::Digest;
use crate::task::cancel::{Stop, Stopped};

/// Between two looks of a thread.
const PAUSE: Duration = Duration::from_millis(5);

/// What has come of a step, once it has. Who holds the lock does it; when he gives up, or fails, the next one does.
pub(in crate::build) type Twin = Mutex<Option<Done>>;

/// Those of all builds, by what they do and to which files.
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

/// Those of one build: their results are there for others as long as it is. From then on the cache has them.
#[derive(Default)]
pub(in crate::build) struct OwnTwins(sync::Mutex<BTreeMap<(Digest, bool), Arc<Twin>>>);

impl OwnTwins {
    /// `is_fresh`: no other build's result will do.
    pub(in crate::build) fn of(&self, step: Digest, is_fresh: bool, all: &Twins) -> Arc<Twin> {
        let mut own = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let twin = own.entry((step, is_fresh));
        let find =
            |(step, _): &(Digest, bool)| if is_fresh { Arc::default() } else { all.of(step) };
        Arc::clone(twin.or_insert_with_key(find))
    }
}

/// Waits for a lock on a thread, whose work may not be wanted any more.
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
