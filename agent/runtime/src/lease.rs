//! Container leases. A leased container is killed at a deadline unless the lease is renewed. A
//! watchdog process next to the shim enforces it, even if the agent dies.

use std::time::Duration;

use nix::time::{ClockId, clock_gettime};

use crate::shim_protocol::{self, Request};
use crate::{Runtime, RuntimeError};

/// Returns the monotonic time since boot, including time spent suspended.
#[must_use]
pub fn uptime() -> Duration {
    // CLOCK_BOOTTIME has existed since Linux 2.6.39, so this cannot fail.
    clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(Duration::MAX, Duration::from)
}

impl Runtime {
    /// Sets the [`uptime`] at which the container is killed. A container without a lease has no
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
}
