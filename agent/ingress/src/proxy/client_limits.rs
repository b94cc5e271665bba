//! Bounds memory by limiting connections and requests, in total and per client address.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// Maximum number of connections plus requests in progress.
const MAX_SLOTS: usize = 16_384;
/// The share of [`MAX_SLOTS`] that only requests may use, so that open connections stay usable.
const RESERVED_SLOTS: usize = 4_096;
/// Maximum number of slots for one IPv4 address or IPv6 /64 network, except for trusted proxies.
const MAX_SLOTS_PER_CLIENT: usize = 2_048;

#[derive(Default)]
pub(super) struct ClientLimits {
    clients: Mutex<HashMap<IpAddr, Weak<Client>>>,
    /// Its reference count is the number of slots.
    total: Arc<()>,
}

/// A client address. Its reference count is the number of its slots.
struct Client {
    network: IpAddr,
    limits: Arc<ClientLimits>,
    password_checks: tokio::sync::Mutex<()>,
}

/// Permission for one connection or request, until it is dropped.
#[derive(Clone)]
pub(super) struct Slot {
    client: Arc<Client>,
    total: Arc<()>,
    is_trusted: bool,
}

impl ClientLimits {
    /// Returns a slot for a new connection, unless a limit has been reached.
    pub(super) fn admit(self: &Arc<Self>, address: IpAddr, is_trusted: bool) -> Option<Slot> {
        let network = match address {
            IpAddr::V4(_) => address,
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        };
        let client = {
            let mut clients = self.clients.lock();
            clients.get(&network).and_then(Weak::upgrade).unwrap_or_else(|| {
                let password_checks = tokio::sync::Mutex::default();
                let client = Arc::new(Client { network, limits: self.clone(), password_checks });
                clients.insert(network, Arc::downgrade(&client));
                client
            })
        };
        Slot { client, total: self.total.clone(), is_trusted }.within(MAX_SLOTS - RESERVED_SLOTS)
    }
}

impl Slot {
    /// Returns a slot for a request of the same client, unless a limit has been reached.
    pub(super) fn for_request(&self) -> Option<Self> {
        self.clone().within(MAX_SLOTS)
    }

    /// Returns the lock that serializes the client's password checks.
    pub(super) fn password_checks(&self) -> &tokio::sync::Mutex<()> {
        &self.client.password_checks
    }

    fn within(self, max_total: usize) -> Option<Self> {
        let is_fair = self.is_trusted || Arc::strong_count(&self.client) <= MAX_SLOTS_PER_CLIENT;
        (is_fair && Arc::strong_count(&self.total) <= max_total).then_some(self)
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        let mut clients = self.limits.clients.lock();
        // A new connection may have replaced the entry already.
        if clients.get(&self.network).is_some_and(|client| client.strong_count() == 0) {
            clients.remove(&self.network);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_client_cannot_take_all_slots() {
        let limits = Arc::new(ClientLimits::default());
        let admit = |address: String| limits.admit(address.parse().unwrap(), false);
        let held: Vec<_> = (0..).map_while(|host| admit(format!("2001:db8::{host:x}"))).collect();
        assert_eq!(held.len(), MAX_SLOTS_PER_CLIENT);
        assert!(held[0].for_request().is_none());
        assert!(admit("2001:db8:1::1".to_owned()).is_some());
        drop(held);
        assert!(limits.clients.lock().is_empty());
    }
}
