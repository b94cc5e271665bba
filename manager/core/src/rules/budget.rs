//! Bounds the time or the memory that the leader spends on input of a user's choosing.

/// An amount of work that is still allowed.
pub(crate) struct Budget(usize);

/// The work exceeds its limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Exhausted;

impl Budget {
    pub(crate) fn new(limit: usize) -> Self {
        Self(limit)
    }

    /// Deducts `amount`, or fails and leaves nothing if it exceeds the rest.
    pub(crate) fn spend(&mut self, amount: usize) -> Result<(), Exhausted> {
        let rest = self.0.checked_sub(amount);
        self.0 = rest.unwrap_or(0);
        rest.map(drop).ok_or(Exhausted)
    }
}
