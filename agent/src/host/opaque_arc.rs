//! A shared pointer that the compiler does not look behind.
//!
//! To know that a future may go to another thread, it goes through all that can be reached from what the future holds,
//! and anew for each method of a gRPC service. From a node that is nearly everything: it took a third of the time to
//! build this crate (docs/decisions/0016-build-in-minutes.md). Here it is proved once, in [`Handle::new`].

use std::borrow::Borrow;
use std::ops::Deref;
use std::sync::Arc;

/// Clones share what is behind it.
pub(crate) struct Handle<T>(Arc<dyn Borrow<T> + Send + Sync>);

impl<T: Send + Sync + 'static> Handle<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(Arc::new(value))
    }
}

impl<T> Clone for Handle<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Deref for Handle<T> {
    type Target = T;

    fn deref(&self) -> &T {
        (*self.0).borrow()
    }
}
