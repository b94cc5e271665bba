//! A type-erased shared pointer that reduces compile time.
//!
//! To prove that a future is `Send`, the compiler walks every type reachable from it, once per gRPC
//! method. For futures that hold a node, this took a third of the engine's build time
//! (docs/internals/compiling.md#generic-code). With this pointer it is proved once, in
//! [`OpaqueArc::new`].

use std::borrow::Borrow;
use std::ops::Deref;
use std::sync::Arc;

/// A shared pointer that is `Send` and `Sync` without the compiler inspecting `T`.
pub struct OpaqueArc<T>(Arc<dyn Borrow<T> + Send + Sync>);

impl<T: Send + Sync + 'static> OpaqueArc<T> {
    /// Moves `value` to the heap.
    pub fn new(value: T) -> Self {
        Self(Arc::new(value))
    }
}

impl<T> Clone for OpaqueArc<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Deref for OpaqueArc<T> {
    type Target = T;

    fn deref(&self) -> &T {
        (*self.0).borrow()
    }
}
