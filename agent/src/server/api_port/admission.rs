//! Connection limits of the API port. A connection counts as unauthenticated until its first call
//! with a valid token, and unauthenticated connections only ever displace each other.

use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use shoal_rpc::limit::preauth::{FairSlots, host_key};
use shoal_rpc::limit::quota::{Permit, Quota};
use tokio_util::sync::CancellationToken;

/// Maximum number of unauthenticated connections.
const MAX_PREAUTH_CONNS: usize = 256;
/// Maximum number of requests on an unauthenticated connection, in total and in progress.
const MAX_PREAUTH_REQUESTS: usize = 256;
const MAX_PREAUTH_IN_PROGRESS: usize = 16;
/// Maximum number of authenticated connections, in total and per [`host_key`].
const MAX_CONNS: usize = 2048;
const MAX_CONNS_PER_HOST: usize = 512;

/// The connection slots of a listener.
pub(super) struct Admission {
    unauthenticated: FairSlots<Weak<Ticket>>,
    authenticated: Quota<IpAddr>,
}

/// A connection's slot, released on drop.
pub(super) struct Ticket {
    peer: IpAddr,
    quota: Quota<IpAddr>,
    permit: OnceLock<Permit>,
    requests: AtomicUsize,
    /// Has one more reference for each request in progress.
    in_progress: Arc<()>,
    eviction: CancellationToken,
}

impl Admission {
    pub(super) fn new() -> Self {
        Self {
            unauthenticated: FairSlots::new(MAX_PREAUTH_CONNS),
            authenticated: Quota::new(MAX_CONNS, MAX_CONNS_PER_HOST),
        }
    }

    /// Admits a connection, if necessary by evicting one of the busiest host.
    pub(super) fn admit(&mut self, peer: IpAddr) -> Arc<Ticket> {
        let (permit, requests, in_progress, eviction) = Default::default();
        let quota = self.authenticated.clone();
        let ticket = Arc::new(Ticket { peer, quota, permit, requests, in_progress, eviction });

        // Free the slots of connections that have closed or authenticated.
        self.unauthenticated
            .remove_if(|other| other.upgrade().is_none_or(|other| other.is_authenticated()));
        let evicted = self.unauthenticated.add(peer, Arc::downgrade(&ticket));
        if let Some(evicted) = evicted.and_then(|evicted| evicted.upgrade()) {
            evicted.eviction.cancel();
        }
        ticket
    }
}

impl Ticket {
    pub(super) fn peer(&self) -> IpAddr {
        self.peer
    }

    pub(super) fn is_authenticated(&self) -> bool {
        self.permit.get().is_some()
    }

    /// Moves the connection to an authenticated slot. Returns whether one was available.
    pub(super) fn authenticate(&self) -> bool {
        if !self.is_authenticated()
            && let Some(permit) = self.quota.try_acquire(host_key(self.peer))
        {
            self.permit.get_or_init(|| permit);
        }
        self.is_authenticated()
    }

    /// Counts a request as in progress until the result is dropped. Returns `None` and evicts the
    /// connection if it is unauthenticated and has sent too many.
    pub(super) fn begin_request(&self) -> Option<Arc<()>> {
        let is_excess = self.requests.fetch_add(1, Ordering::Relaxed) >= MAX_PREAUTH_REQUESTS
            || Arc::strong_count(&self.in_progress) > MAX_PREAUTH_IN_PROGRESS;
        if is_excess && !self.is_authenticated() {
            self.eviction.cancel();
            return None;
        }
        Some(Arc::clone(&self.in_progress))
    }

    /// Waits until the connection must be closed.
    pub(super) async fn evicted(&self) {
        self.eviction.cancelled().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_evicts_only_its_own_unauthenticated_connections() {
        let [flooder, other] = [1, 2].map(|host| IpAddr::from([192, 0, 2, host]));
        let mut admission = Admission::new();
        let (user, visitor) = (admission.admit(flooder), admission.admit(other));
        assert!(user.authenticate());
        let flood: Vec<_> = (0..2 * MAX_PREAUTH_CONNS).map(|_| admission.admit(flooder)).collect();
        let is_open = |ticket: &Ticket| !ticket.eviction.is_cancelled();
        assert_eq!(flood.iter().filter(|ticket| is_open(ticket)).count(), MAX_PREAUTH_CONNS - 1);
        assert!(is_open(&visitor));
        for _ in 0..=MAX_PREAUTH_REQUESTS {
            user.begin_request();
            visitor.begin_request();
        }
        assert!(is_open(&user) && !is_open(&visitor));
        let staller = admission.admit(other);
        let stalled: Vec<_> = std::iter::from_fn(|| staller.begin_request()).collect();
        assert!(stalled.len() == MAX_PREAUTH_IN_PROGRESS && !is_open(&staller));
    }
}
