//! Access to the user's machine: path resolution, atomic file writes, contexts and credentials.
//!
//! Must not depend on `command`.

pub(crate) mod atomic_file;
pub(crate) mod contexts;
pub(crate) mod credentials;
pub(crate) mod untrusted_path;
pub(crate) mod working_dir;
