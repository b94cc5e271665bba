//! Locks that abort the process if a panic unwinds through them (docs/internals/panics.md).
//!
//! `parking_lot`'s locks are not poisoned, so other threads would go on with half-changed state.
//! These wrappers have only part of its API; add methods when they are needed.
//!
//! Depends on no other Shoal crate.

use std::ops::{Deref, DerefMut};
use std::time::Duration;

pub use parking_lot::{RwLockReadGuard, WaitTimeoutResult};

/// Marks a change of shared state. Aborts the process if a panic drops it.
#[derive(Debug)]
#[must_use = "the change ends when this value is dropped"]
pub struct AbortOnUnwind {
    /// A destructor may make a complete change while an earlier panic unwinds.
    was_panicking: bool,
}

impl AbortOnUnwind {
    /// Begins a change, which ends when the result is dropped.
    pub fn begin() -> Self {
        Self { was_panicking: std::thread::panicking() }
    }
}

impl Drop for AbortOnUnwind {
    #[allow(clippy::print_stderr)] // The panic's own message goes there too.
    fn drop(&mut self) {
        if std::thread::panicking() && !self.was_panicking {
            eprintln!("the panic interrupted a change of shared state; aborting");
            std::process::abort();
        }
    }
}

/// Wraps the guard `G` of an exclusive lock, and aborts the process if a panic drops it.
#[derive(Debug)]
#[must_use = "the lock is released when the guard is dropped"]
pub struct Guard<G> {
    /// Declared first, so that the process aborts before another thread can take the lock.
    _change: AbortOnUnwind,
    inner: G,
}

impl<G> Guard<G> {
    /// Wraps the guard of a lock that was just taken.
    pub fn new(inner: G) -> Self {
        Self { _change: AbortOnUnwind::begin(), inner }
    }
}

impl<G: Deref> Deref for Guard<G> {
    type Target = G::Target;

    fn deref(&self) -> &G::Target {
        &self.inner
    }
}

impl<G: DerefMut> DerefMut for Guard<G> {
    fn deref_mut(&mut self) -> &mut G::Target {
        &mut self.inner
    }
}

/// Exclusive access to the value of a [`Mutex`].
pub type MutexGuard<'a, T> = Guard<parking_lot::MutexGuard<'a, T>>;
/// Exclusive access to the value of a [`RwLock`].
pub type RwLockWriteGuard<'a, T> = Guard<parking_lot::RwLockWriteGuard<'a, T>>;

/// A [`parking_lot::Mutex`] that aborts the process if its holder panics.
#[derive(Debug, Default)]
pub struct Mutex<T: ?Sized>(parking_lot::Mutex<T>);

impl<T> Mutex<T> {
    /// Creates an unlocked mutex.
    pub const fn new(value: T) -> Self {
        Self(parking_lot::Mutex::new(value))
    }

    /// Consumes the mutex and returns its value.
    pub fn into_inner(self) -> T {
        self.0.into_inner()
    }
}

impl<T> From<T> for Mutex<T> {
    fn from(value: T) -> Self {
        Self::new(value)
    }
}

impl<T: ?Sized> Mutex<T> {
    /// Blocks until the lock is free, and takes it.
    pub fn lock(&self) -> MutexGuard<'_, T> {
        Guard::new(self.0.lock())
    }

    /// Takes the lock if it is free.
    pub fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        self.0.try_lock().map(Guard::new)
    }

    /// Takes the lock if it becomes free within `timeout`.
    pub fn try_lock_for(&self, timeout: Duration) -> Option<MutexGuard<'_, T>> {
        self.0.try_lock_for(timeout).map(Guard::new)
    }

    /// Returns whether any thread holds the lock.
    pub fn is_locked(&self) -> bool {
        self.0.is_locked()
    }

    /// Returns the value of a mutex that is not shared.
    pub fn get_mut(&mut self) -> &mut T {
        self.0.get_mut()
    }
}

/// A [`parking_lot::RwLock`] that aborts the process if a writer panics.
#[derive(Debug, Default)]
pub struct RwLock<T>(parking_lot::RwLock<T>);

impl<T> RwLock<T> {
    /// Creates an unlocked lock.
    pub const fn new(value: T) -> Self {
        Self(parking_lot::RwLock::new(value))
    }

    /// Blocks until there is no writer, and takes the lock for reading.
    pub fn read(&self) -> RwLockReadGuard<'_, T> {
        self.0.read()
    }

    /// Blocks until the lock is free, and takes it for writing.
    pub fn write(&self) -> RwLockWriteGuard<'_, T> {
        Guard::new(self.0.write())
    }
}

/// A [`parking_lot::Condvar`] for this crate's [`Mutex`].
#[derive(Debug, Default)]
pub struct Condvar(parking_lot::Condvar);

impl Condvar {
    /// Releases the lock until a notification arrives or `timeout` has passed.
    pub fn wait_for<T>(
        &self,
        guard: &mut MutexGuard<'_, T>,
        timeout: Duration,
    ) -> WaitTimeoutResult {
        self.0.wait_for(&mut guard.inner, timeout)
    }

    /// Wakes all waiting threads, and returns their number.
    pub fn notify_all(&self) -> usize {
        self.0.notify_all()
    }
}
