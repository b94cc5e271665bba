//! Container leases. A leased container is killed at a deadline unless the lease is renewed. A
//! watchdog process next to the shim enforces it, even if the agent dies. A second watchdog ties a
//! container to its mirrored volumes.

use std::time::Duration;

use crate::mirror_fence::{MirrorDevices, MirrorFence};
use crate::shim_protocol::{self, Request};
use crate::{Runtime, RuntimeError};

impl Runtime {
    /// Sets the [`crate::uptime`] at which the container is killed. A container without a lease has no
    /// deadline.
    ///
    /// # Errors
    ///
    /// Fails if the container does not exist or has exited.
    pub fn set_lease(&self, id: &str, until: Duration) -> Result<(), RuntimeError> {
        let millis = u64::try_from(until.as_millis()).unwrap_or(u64::MAX);
        match self.request(id, Request::Lease, &millis.to_le_bytes())? {
            (shim_protocol::OK, _) => Ok(()),
            (_, message) => Err(RuntimeError::Setup(message)),
        }
    }

    /// Starts a watchdog that freezes the container while one of `devices` is suspended, and kills
    /// it when a device is demoted or loses its data.
    ///
    /// # Errors
    ///
    /// Fails if the host has no cgroup freezer, or the container has exited or is already watched.
    pub fn watch_mirrors(&self, id: &str, devices: &MirrorDevices) -> Result<(), RuntimeError> {
        let payload = MirrorFence::encode(devices, &self.freezer(id)?);
        match self.request(id, Request::WatchMirrors, &payload)? {
            (shim_protocol::OK, _) => Ok(()),
            (_, message) => Err(RuntimeError::Setup(message)),
        }
    }

    /// Returns whether the watchdog of [`Self::watch_mirrors`] keeps the container frozen.
    #[must_use]
    pub fn is_fenced(&self, id: &str) -> bool {
        self.freezer(id).is_ok_and(|freezer| freezer.is_fenced())
    }
}
