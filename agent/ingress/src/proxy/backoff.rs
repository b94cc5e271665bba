//! Delays the new connections of a client that has just lost a heavy connection to an eviction.
//!
//! Eviction alone bounds memory, but not CPU time. A client that reconnects at once would keep the
//! proxy decoding requests that it then evicts, and other clients would wait behind that work.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

use shoal_rpc::limit::preauth::host_key;
use tokio::time::Instant;

/// Time between the starts of such a client's connections.
const START_INTERVAL: Duration = Duration::from_secs(1);
/// How long after the client's last eviction its connections are delayed.
const BACKOFF_PERIOD: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Backoff(HashMap<IpAddr, Client>);

struct Client {
    next_start: Instant,
    expiry: Instant,
}

impl Backoff {
    /// Starts or extends the client's backoff.
    pub(super) fn add(&mut self, client: IpAddr, now: Instant) {
        let new = Client { next_start: now + START_INTERVAL, expiry: now };
        self.0.entry(host_key(client)).or_insert(new).expiry = now + BACKOFF_PERIOD;
    }

    pub(super) fn remove_expired(&mut self, now: Instant) {
        self.0.retain(|_, client| client.expiry > now);
    }

    /// Reserves the start time of a new connection. Returns `None` if it may start at once.
    pub(super) fn next_start(&mut self, client: IpAddr, now: Instant) -> Option<Instant> {
        let client = self.0.get_mut(&host_key(client)).filter(|client| client.expiry > now)?;
        let start = client.next_start.max(now);
        client.next_start = start + START_INTERVAL;
        Some(start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spaces_connections_until_the_backoff_expires() {
        let (mut backoff, now) = (Backoff::default(), Instant::now());
        let (client, other) = ([192, 0, 2, 1].into(), [192, 0, 2, 2].into());
        backoff.add(client, now);
        assert_eq!(backoff.next_start(client, now), Some(now + START_INTERVAL));
        assert_eq!(backoff.next_start(client, now), Some(now + 2 * START_INTERVAL));
        assert_eq!(backoff.next_start(other, now), None);
        assert_eq!(backoff.next_start(client, now + BACKOFF_PERIOD), None);
    }
}
