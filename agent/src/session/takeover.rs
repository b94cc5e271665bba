//! Decides when to leave a manager that is reachable but silent. Reconnecting would only add to a
//! slow leader's work, so the node stays until another manager reports a successor. A node
//! without a session learns of a new leader in the same way.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use shoal_manager::ca::Credentials;
use shoal_proto::v1::FindLeaderResponse;
use shoal_spawn::sync::Modify as _;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::connection::Connection;
use crate::cluster::managers::Managers;

/// Silence after which the node queries the other managers. A heartbeat is then half a second
/// overdue, and an election may have finished.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(1500);
/// Silence after which the node reconnects even without a successor.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(60);
const QUERY_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_INTERVAL: Duration = Duration::from_millis(700);

/// A cluster epoch and a Raft term, or zeros if they are unknown.
type Term = (u64, u64);

/// The contact with one manager, from dialing it until the end of the session.
pub(super) struct Contact {
    pub(super) address: String,
    /// The manager's term. Every response counts as a change.
    term: watch::Sender<Term>,
}

impl Contact {
    pub(super) fn new(address: String) -> Self {
        Self { address, term: watch::Sender::default() }
    }

    /// Records the term in which the manager leads.
    pub(super) fn set_term(&self, leader: &FindLeaderResponse) {
        self.term.send_replace((leader.epoch, leader.term));
    }

    /// Records that the manager has acknowledged a heartbeat.
    pub(super) fn touch(&self) {
        self.term.modify(|_| {});
    }

    /// Waits until the node should leave the manager. Returns the successor's address, if known.
    pub(super) async fn lost(
        &self,
        managers: &Managers,
        credentials: &Credentials,
    ) -> Option<String> {
        let mut responses = self.term.subscribe();
        loop {
            tokio::select! {
                biased;
                // Every response of the manager restarts the search, and with it the timeouts.
                _ = responses.changed() => {}
                found = timeout(SEARCH_TIMEOUT, self.search(managers, credentials)) => {
                    return found.ok();
                }
            }
        }
    }

    /// Waits for [`SILENCE_TIMEOUT`], and then until any other manager reports a successor.
    async fn search(&self, managers: &Managers, credentials: &Credentials) -> String {
        sleep(SILENCE_TIMEOUT).await;
        let mut queries = FuturesUnordered::new();
        for other in managers.addresses() {
            if other != self.address {
                queries.push(self.query(other, credentials));
            }
        }
        match queries.next().await {
            Some(found) => found,
            None => std::future::pending().await,
        }
    }

    /// Waits until the manager at `other` knows a successor, and returns its address.
    async fn query(&self, other: String, credentials: &Credentials) -> String {
        loop {
            if let Ok(connection) = Connection::open(&other, credentials).await {
                let mut previous = None;
                while let Ok(leader) = connection.find_leader(previous.take()).await {
                    if let Some(address) = self.successor(&other, &leader) {
                        return address;
                    }
                    previous = Some(leader);
                    sleep(QUERY_INTERVAL).await;
                }
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns the address of the `leader` that `other` has reported, if it is a successor.
    fn successor(&self, other: &str, leader: &FindLeaderResponse) -> Option<String> {
        let address = if leader.is_leader { other } else { leader.address.as_str() };
        let is_later = (leader.epoch, leader.term) > *self.term.borrow();
        (is_later && !address.is_empty() && address != self.address).then(|| address.to_owned())
    }
}

/// A manager that knows no leader.
pub(super) struct Election {
    pub(super) connection: Connection,
    /// The manager's last response.
    pub(super) response: FindLeaderResponse,
}

impl Election {
    /// Waits until the manager knows a leader. Never returns if the manager fails.
    pub(super) async fn until_won(self) {
        let mut previous = self.response;
        while let Ok(leader) = self.connection.find_leader(Some(previous)).await {
            if leader.is_leader || !leader.address.is_empty() {
                return;
            }
            previous = leader;
            sleep(QUERY_INTERVAL).await;
        }
        std::future::pending().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_leader_of_a_later_term_is_a_successor() {
        let leader = |address: &str, epoch, term| FindLeaderResponse {
            is_leader: false,
            address: address.to_owned(),
            epoch,
            term,
        };
        let contact = Contact::new("m1".to_owned());
        assert_eq!(contact.successor("m2", &leader("m1", 1, 5)), None, "a slow handshake");
        contact.set_term(&leader("", 1, 5));
        for (response, expected) in [
            (leader("alias-of-m1", 1, 5), None),
            (leader("m3", 1, 4), None),
            (leader("m3", 0, 9), None),
            (leader("", 1, 6), None),
            (leader("m3", 1, 6), Some("m3")),
            (FindLeaderResponse { is_leader: true, ..leader("", 2, 1) }, Some("m2")),
        ] {
            assert_eq!(contact.successor("m2", &response).as_deref(), expected, "{response:?}");
        }
    }
}
