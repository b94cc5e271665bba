//! Where other nodes are. A node may be known by its host's name (`--advertise`). What that means is looked up now and
//! then, and nobody waits for it; as long as nothing else is found, it is where it was.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::timeout;

/// Between two looks at all names.
const LOOK: Duration = Duration::from_secs(30);

/// Each as `HOST:PORT`, with the address where it was found last.
type Names = BTreeMap<String, Option<Ipv4Addr>>;

pub(crate) struct Hosts {
    names: Mutex<Names>,
    /// This node's.
    own: OnceLock<String>,
    /// What an agent that starts while no name can be looked up goes by.
    file: PathBuf,
    asked: Notify,
    found: watch::Sender<()>,
}

impl Hosts {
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
            asked: Notify::new(),
            found: watch::Sender::default(),
        }
    }

    fn names(&self) -> MutexGuard<'_, Names> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The IPv4 address of `HOST:PORT`, of a name as it is known. One that is new is looked up, see [`Self::found`].
    pub(crate) fn address(&self, text: &str) -> Option<Ipv4Addr> {
        if let Ok(address) = text.parse::<SocketAddr>() {
            return usable([address]);
        }
        let mut names = self.names();
        if let Some(known) = names.get(text) {
            return *known;
        }
        names.insert(text.to_owned(), None);
        self.asked.notify_one();
        None
    }

    /// The same of this node's own, which is looked up now.
    pub(crate) fn own(&self, text: &str) -> Option<Ipv4Addr> {
        if text.parse::<SocketAddr>().is_err() {
            self.own.get_or_init(|| text.to_owned());
            let found = text.to_socket_addrs().map(usable);
            self.take(BTreeMap::from([(text.to_owned(), found)]));
        }
        self.address(text)
    }

    /// Forgets all names but those: a node may go by one after the other.
    pub(crate) fn retain<'a>(&self, used: impl Iterator<Item = &'a str>) {
        let used: BTreeSet<&str> = used.collect();
        let own = self.own.get();
        self.names().retain(|name, _| used.contains(name.as_str()) || Some(name) == own);
    }

    /// Changes when a name means something else.
    pub(crate) fn found(&self) -> watch::Receiver<()> {
        self.found.subscribe()
    }

    /// Looks names up. Never ends.
    pub(crate) async fn run(&self) {
        loop {
            let names: Vec<String> = self.names().keys().cloned().collect();
            let mut found = BTreeMap::new();
            for name in names {
                let address = tokio::net::lookup_host(&name).await.map(usable);
                found.insert(name, address);
            }
            if self.take(found) {
                self.found.send_replace(());
            }
            let _ = timeout(LOOK, self.asked.notified()).await;
        }
    }

    /// Whether a name means something else now.
    fn take(&self, found: BTreeMap<String, io::Result<Option<Ipv4Addr>>>) -> bool {
        let mut names = self.names();
        let before = names.clone();
        for (name, found) in found {
            match found {
                Ok(Some(address)) => drop(names.insert(name, Some(address))),
                Ok(None) => tracing::debug!(name, "it has no IPv4 address that others can use"),
                Err(error) => {
                    let known = names.get(&name).copied().flatten();
                    tracing::warn!(name, ?known, %error, "a node's name can't be looked up");
                }
            }
        }
        if *names == before {
            return false;
        }
        let known = names.iter().filter_map(|(name, address)| Some((name, (*address)?)));
        let text: String = known.map(|(name, address)| format!("{name} {address}\n")).collect();
        if let Err(error) = shoal_files::atomic::write(&self.file, text) {
            tracing::warn!(%error, "can't keep on disk where other nodes are");
        }
        true
    }
}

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
    fn a_name_that_can_not_be_looked_up_means_what_it_meant() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("hosts");
        let hosts = Hosts::open(file.clone());
        let (here, there) = (Ipv4Addr::new(192, 0, 2, 1), Ipv4Addr::new(192, 0, 2, 2));
        assert_eq!(hosts.address("192.0.2.1:2377"), Some(here), "it is no name");
        assert_eq!(hosts.address("127.0.0.1:2377"), None);
        assert_eq!(hosts.address("w1.lan:2377"), None, "it is not known yet");
        let find = |hosts: &Hosts, found| hosts.take([("w1.lan:2377".to_owned(), found)].into());
        let fails = || Err(io::Error::other("no server answers"));
        assert!(!find(&hosts, fails()));
        assert!(find(&hosts, Ok(Some(here))) && !find(&hosts, Ok(Some(here))));
        assert!(!find(&hosts, fails()) && !find(&hosts, Ok(None)));
        assert_eq!(hosts.address("w1.lan:2377"), Some(here));
        assert_eq!(Hosts::open(file).address("w1.lan:2377"), Some(here), "the next agent's too");
        assert!(find(&hosts, Ok(Some(there))));
        assert_eq!(hosts.address("w1.lan:2377"), Some(there));
    }

    #[test]
    fn names_that_no_node_has_any_more_are_forgotten() {
        let dir = tempfile::tempdir().unwrap();
        let hosts = Hosts::open(dir.path().join("hosts"));
        hosts.own("localhost:2377");
        for name in ["old.lan:2377", "new.lan:2377"] {
            hosts.address(name);
        }
        hosts.retain(["new.lan:2377"].into_iter());
        assert!(hosts.names().keys().eq(["localhost:2377", "new.lan:2377"]));
    }
}
