//! Decoding of the assignments that a node receives in its session.

use prost::{DecodeError, Message as _};

use crate::v1::{AssignmentChange, Assignments};

impl Assignments {
    /// Decodes the pre-encoded `shared` changes and appends them to `changes`.
    ///
    /// # Errors
    ///
    /// Returns an error if a shared change cannot be decoded.
    pub fn decode_shared(mut self) -> Result<Self, DecodeError> {
        for change in std::mem::take(&mut self.shared) {
            self.changes.push(AssignmentChange::decode(change)?);
        }
        Ok(self)
    }
}
