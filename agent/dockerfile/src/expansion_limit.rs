//! Limits the CPU time spent on variable expansion and config updates. Size limits are not enough,
//! because a short line can be expensive to expand yet produce no output.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Maximum number of characters read or compared, roughly one second of CPU time.
const MOST: usize = 1 << 26;

/// A counter of expansion work, limited to [`MOST`]. Clones share the counter.
#[derive(Debug, Clone, Default)]
pub(crate) struct Effort(Arc<AtomicUsize>);

impl Effort {
    /// Charges `characters` against the budget. Call this before doing the work.
    pub(crate) fn spend(&self, characters: usize) -> Result<(), String> {
        let add = |spent: usize| spent.checked_add(characters).filter(|sum| *sum <= MOST);
        let spent = self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add);
        spent.map(drop).map_err(|_| {
            "expansion limit exceeded: the variables and settings of all stages are too complex"
                .into()
        })
    }
}
