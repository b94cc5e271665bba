//! A bound on the work that variables and settings make: a short line can ask for much, and keep nothing of it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Characters that are read or compared: about a second's work.
const MOST: usize = 1 << 26;

/// What has been spent of [`MOST`]. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Effort(Arc<AtomicUsize>);

impl Effort {
    /// Counts work that is about to be done.
    pub(crate) fn spend(&self, characters: usize) -> Result<(), String> {
        let add = |spent: usize| spent.checked_add(characters).filter(|sum| *sum <= MOST);
        let spent = self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add);
        spent.map(drop).map_err(|_| {
            "the variables and settings of all stages are too much work together".into()
        })
    }
}
