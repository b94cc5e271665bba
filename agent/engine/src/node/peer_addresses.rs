//! Resolves the addresses of nodes that advertise a hostname. Lookups run periodically in the
//! background, and the last known address is kept if one fails.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

use shoal_lock::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

/// Interval between lookups of all names.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(30);

/// Last resolved address of each `HOST:PORT`.
type AddressCache = BTreeMap<String, Option<Ipv4Addr>>;

pub struct PeerAddresses {
    names: Mutex<AddressCache>,
    /// This node's advertised name.
    own: OnceLock<String>,
    /// Cache file, for when the agent starts while DNS is unavailable.
    file: PathBuf,
    wake: Notify,
    changed: watch::Sender<()>,
}

impl PeerAddresses {
    pub(crate) fn open(file: PathBuf) -> Self {
        let known = fs::read_to_string(&file).unwrap_or_default();
        let known = known.lines().filter_map(|line| {
            let (name, address) = line.split_once(' ')?;
            Some((name.to_owned(), address.parse().ok()))
        });
        let names = Mutex::new(known.collect());
        Self {
            names,
            own: OnceLock::new(),
            file,
            wake: Notify::new(),
            changed: watch::Sender::default(),
        }
    }

    fn names(&self) -> MutexGuard<'_, AddressCache> {
        self.names.lock()
    }

    /// Returns the known IPv4 address of `HOST:PORT`. A new name is resolved in the background; see
    /// [`Self::subscribe`].
    pub(crate) fn address(&self, text: &str) -> Option<Ipv4Addr> {
        if let Ok(address) = text.parse::<SocketAddr>() {
            return usable([address]);
        }
        let mut names = self.names();
        if let Some(known) = names.get(text) {
            return *known;
        }
        names.insert(text.to_owned(), None);
        self.wake.notify_one();
        None
    }

    /// Resolves this node's advertised address synchronously.
    pub(crate) fn resolve_own(&self, text: &str) {
        if text.parse::<SocketAddr>().is_err() {
            self.own.get_or_init(|| text.to_owned());
            self.names().entry(text.to_owned()).or_default();
            let found = text.to_socket_addrs().map(usable);
            self.update(BTreeMap::from([(text.to_owned(), found)]));
        }
    }

    /// Drops all names except `used` and this node's, so that the cache does not grow as nodes
    /// change names.
    pub(crate) fn retain<'a>(&self, used: impl Iterator<Item = &'a str>) {
        let used: BTreeSet<&str> = used.collect();
        let own = self.own.get();
        self.names().retain(|name, _| used.contains(name.as_str()) || Some(name) == own);
    }

    /// Subscribes to changes in any name's address.
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Resolves all names periodically. Never returns.
    pub(crate) async fn run(&self) {
        loop {
            let names: Vec<String> = self.names().keys().cloned().collect();
            if names.is_empty() {
                self.wake.notified().await;
                continue;
            }
            let mut found = BTreeMap::new();
            for name in names {
                let address = tokio::net::lookup_host(&name).await.map(usable);
                found.insert(name, address);
            }
            if self.update(found) {
                self.changed.send_replace(());
            }
            let _ = timeout(RESOLVE_INTERVAL, self.wake.notified()).await;
        }
    }

    /// Stores lookup results and returns whether any address changed.
    fn update(&self, found: BTreeMap<String, io::Result<Option<Ipv4Addr>>>) -> bool {
        let mut names = self.names();
        let before = names.clone();
        for (name, found) in found {
            match found {
                Ok(Some(address)) => drop(names.insert(name, Some(address))),
                Ok(None) => tracing::debug!(name, "node name has no non-loopback IPv4 address"),
                Err(error) => {
                    let known = names.get(&name).copied().flatten();
                    tracing::warn!(
                        name,
                        ?known,
                        %error,
                        fix = "check the host's DNS and the addresses that nodes advertise",
                        "cannot resolve node name"
                    );
                }
            }
        }
        if *names == before {
            return false;
        }
        let known = names.iter().filter_map(|(name, address)| Some((name, (*address)?)));
        let text: String = known.map(|(name, address)| format!("{name} {address}\n")).collect();
        if let Err(error) = shoal_files::atomic::write(&self.file, text) {
            tracing::warn!(%error, "cannot save node addresses");
        }
        true
    }
}

/// Returns the first IPv4 address that is not a loopback address.
fn usable(addresses: impl IntoIterator<Item = SocketAddr>) -> Option<Ipv4Addr> {
    addresses.into_iter().find_map(|address| match address.ip() {
        IpAddr::V4(address) if !address.is_loopback() => Some(address),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_last_address_when_lookup_fails() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("hosts");
        let hosts = PeerAddresses::open(file.clone());
        let (here, there) = (Ipv4Addr::new(192, 0, 2, 1), Ipv4Addr::new(192, 0, 2, 2));
        assert_eq!(hosts.address("192.0.2.1:2377"), Some(here), "an IP address needs no lookup");
        assert_eq!(hosts.address("127.0.0.1:2377"), None);
        assert_eq!(hosts.address("w1.lan:2377"), None, "the name is not resolved yet");
        let find =
            |hosts: &PeerAddresses, found| hosts.update([("w1.lan:2377".to_owned(), found)].into());
        let fails = || Err(io::Error::other("no server answers"));
        assert!(!find(&hosts, fails()));
        assert!(find(&hosts, Ok(Some(here))) && !find(&hosts, Ok(Some(here))));
        assert!(!find(&hosts, fails()) && !find(&hosts, Ok(None)));
        assert_eq!(hosts.address("w1.lan:2377"), Some(here));
        assert_eq!(
            PeerAddresses::open(file).address("w1.lan:2377"),
            Some(here),
            "the address should survive a restart"
        );
        assert!(find(&hosts, Ok(Some(there))));
        assert_eq!(hosts.address("w1.lan:2377"), Some(there));
    }

    #[test]
    fn drops_unused_names() {
        let dir = tempfile::tempdir().unwrap();
        let hosts = PeerAddresses::open(dir.path().join("hosts"));
        hosts.resolve_own("localhost:2377");
        for name in ["old.lan:2377", "new.lan:2377"] {
            hosts.address(name);
        }
        hosts.retain(["new.lan:2377"].into_iter());
        assert!(hosts.names().keys().eq(["localhost:2377", "new.lan:2377"]));
    }
}
