//! Tokio's ways to change shared state, made to abort the process if a panic interrupts the change
//! (docs/internals/panics.md).

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use shoal_lock::{AbortOnUnwind, Guard};
use tokio::sync::{TryLockError, watch};

/// Exclusive access to the value of a [`Mutex`].
pub type MutexGuard<'a, T> = Guard<tokio::sync::MutexGuard<'a, T>>;

/// A [`tokio::sync::Mutex`] that aborts the process if its holder panics.
#[derive(Debug, Default)]
pub struct Mutex<T>(Arc<tokio::sync::Mutex<T>>);

impl<T> Mutex<T> {
    /// Creates an unlocked mutex.
    pub fn new(value: T) -> Self {
        Self(Arc::new(tokio::sync::Mutex::new(value)))
    }

    /// Waits until the lock is free, and takes it.
    pub async fn lock(&self) -> MutexGuard<'_, T> {
        Guard::new(self.0.lock().await)
    }

    /// Takes the lock like [`Self::lock`], with a guard that keeps the mutex alive.
    pub async fn lock_owned(self: Arc<Self>) -> OwnedMutexGuard<T> {
        let guard = Guard::new(Arc::clone(&self.0).lock_owned().await);
        OwnedMutexGuard { guard, _mutex: self }
    }

    /// Takes the lock if it is free.
    ///
    /// # Errors
    /// Fails if the lock is held.
    pub fn try_lock(&self) -> Result<MutexGuard<'_, T>, TryLockError> {
        self.0.try_lock().map(Guard::new)
    }
}

/// Exclusive access to the value of a [`Mutex`], without a borrow.
#[derive(Debug)]
#[must_use = "the lock is released when the guard is dropped"]
pub struct OwnedMutexGuard<T> {
    guard: Guard<tokio::sync::OwnedMutexGuard<T>>,
    /// Others may find the mutex through a weak pointer while it is locked.
    _mutex: Arc<Mutex<T>>,
}

impl<T> Deref for OwnedMutexGuard<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.guard
    }
}

impl<T> DerefMut for OwnedMutexGuard<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.guard
    }
}

/// Changes the value of a watch channel in place. The process aborts if the change panics, whereas
/// tokio's own methods would keep the half-changed value.
pub trait Modify<T> {
    /// Changes the value and notifies the receivers, like [`watch::Sender::send_modify`].
    fn modify(&self, change: impl FnOnce(&mut T)) {
        self.modify_if(|value| {
            change(value);
            true
        });
    }

    /// Changes the value, and notifies the receivers if `change` returns true, like
    /// [`watch::Sender::send_if_modified`]. Returns the result of `change`.
    fn modify_if(&self, change: impl FnOnce(&mut T) -> bool) -> bool;
}

impl<T> Modify<T> for watch::Sender<T> {
    fn modify_if(&self, change: impl FnOnce(&mut T) -> bool) -> bool {
        self.send_if_modified(|value| {
            let _change = AbortOnUnwind::begin();
            change(value)
        })
    }
}
