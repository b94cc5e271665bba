//! Limits the memory that the copy plans of several builds occupy together. A small context can
//! need a large plan, because each entry holds its whole destination path.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The memory that concurrent COPY and ADD steps share for their lists of files.
#[derive(Debug)]
pub struct CopyMemoryPool {
    free_bytes: AtomicUsize,
    description: String,
}

impl CopyMemoryPool {
    /// Creates a pool of `bytes`. In errors, `description` explains the limit and how to raise it.
    #[must_use]
    pub fn new(bytes: usize, description: String) -> Arc<Self> {
        Arc::new(Self { free_bytes: AtomicUsize::new(bytes), description })
    }
}

/// One plan's part of a pool, which is returned on drop. Without a pool, it has no limit.
pub(in crate::build) struct PoolShare {
    pool: Option<Arc<CopyMemoryPool>>,
    bytes: usize,
}

impl PoolShare {
    pub(in crate::build) fn new(pool: Option<Arc<CopyMemoryPool>>) -> Self {
        Self { pool, bytes: 0 }
    }

    /// Takes `bytes` more from the pool. Does not wait, because plans could then block each other.
    pub(super) fn grow(&mut self, bytes: usize) -> io::Result<()> {
        let Some(pool) = &self.pool else { return Ok(()) };
        let take = |free: usize| free.checked_sub(bytes);
        if pool.free_bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take).is_err() {
            return Err(io::Error::other(format!("too many files to copy: {}", pool.description)));
        }
        self.bytes += bytes;
        Ok(())
    }
}

impl Drop for PoolShare {
    fn drop(&mut self) {
        if let Some(pool) = &self.pool {
            pool.free_bytes.fetch_add(self.bytes, Ordering::Relaxed);
        }
    }
}
