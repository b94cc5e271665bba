//! A node's half of the protocol for mirrored volumes (docs/internals/mirrors.md).
//!
//! [`reconcile`] makes one DRBD device follow its volume's record and returns the report for the
//! leader. It does all I/O through a [`Driver`], and may be killed between any two calls.

mod assignment;
pub mod drbd;
mod driver;
mod protocol;
mod saved_state;

pub use assignment::Assignment;
pub use driver::{Contents, Driver, Link, Promotion};
pub use protocol::reconcile;
pub use saved_state::SavedState;
