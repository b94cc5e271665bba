//! Leases for fenced tasks. Each container's lease tracks the node's. When no manager has been
//! reached for too long, the container is killed, by its shim if the agent is not running.

use std::convert::Infallible;
use std::time::Duration;

use shoal_runtime::{Runtime, RuntimeError, uptime};

use crate::container::blocking;
use crate::node::Lease;

/// Waits until the node has a valid lease, then sets it on a newly created container.
pub(super) async fn grant(lease: &Lease, runtime: &Runtime, id: &str) -> Result<(), RuntimeError> {
    let mut lease = lease.watch();
    let good = lease.wait_for(|until| until.is_some_and(|until| until > uptime())).await;
    // The node owns the sender and outlives this receiver.
    let until = good.ok().and_then(|until| *until).unwrap_or_default();
    set(runtime, id, until).await
}

/// Extends a container's lease whenever the node's changes. Never returns.
pub(super) async fn keep_renewed(lease: &Lease, runtime: &Runtime, id: &str) -> Infallible {
    let mut lease = lease.watch();
    loop {
        let until = *lease.borrow_and_update();
        if let Some(until) = until
            && let Err(error) = set(runtime, id, until).await
        {
            // The container does not exist yet, has exited, or will be killed when its lease
            // expires.
            tracing::debug!(task.id = id, %error, "cannot renew the container's lease");
        }
        // The node owns the sender and outlives this receiver.
        let _ = lease.changed().await;
    }
}

async fn set(runtime: &Runtime, id: &str, until: Duration) -> Result<(), RuntimeError> {
    let (runtime, id) = (runtime.clone(), id.to_owned());
    blocking(move || runtime.set_lease(&id, until)).await
}
