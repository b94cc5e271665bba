//! What a node is told in its session.

use prost::{DecodeError, Message as _};

use crate::v1::{AssignmentChange, Assignments};

impl Assignments {
    /// The same with all changes in one list: those too that came as they were written for many nodes.
    ///
    /// # Errors
    /// One of them can't be read.
    pub fn unpacked(mut self) -> Result<Self, DecodeError> {
        for change in std::mem::take(&mut self.shared) {
            self.changes.push(AssignmentChange::decode(change)?);
        }
        Ok(self)
    }
}
