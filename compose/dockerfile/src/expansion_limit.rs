//! Limits the CPU time spent on variable expansion and config updates. Size limits are not enough,
//! because a short line can be expensive to expand yet produce no output.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Maximum number of characters read or compared, roughly one second of CPU time.
const MAX_EXPANSION_WORK: usize = 1 << 26;

/// An exceeded limit that all stages of a build share.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LimitError {
    #[error("expansion limit exceeded: the variables and settings of all stages are too complex")]
    Work,
    #[error(
        "the instructions, variables and settings of all stages need more than {max_mib} MiB of \
         memory; move large values to files in the build context"
    )]
    Size { max_mib: usize },
}

/// A counter of expansion work, limited to [`MAX_EXPANSION_WORK`]. Clones share the counter.
#[derive(Debug, Clone, Default)]
pub(crate) struct ExpansionBudget(Arc<AtomicUsize>);

impl ExpansionBudget {
    /// Charges `characters` against the budget. Call this before doing the work.
    pub(crate) fn spend(&self, characters: usize) -> Result<(), LimitError> {
        let add =
            |spent: usize| spent.checked_add(characters).filter(|sum| *sum <= MAX_EXPANSION_WORK);
        let spent = self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add);
        spent.map(drop).map_err(|_| LimitError::Work)
    }
}
