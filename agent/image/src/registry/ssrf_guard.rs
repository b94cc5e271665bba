//! SSRF protection for registry redirects, token servers and untrusted URLs.
//!
//! Following these blindly would let an attacker reach the node's local services or the cloud
//! metadata endpoint (169.254.169.254). Host names are checked by the addresses that are actually
//! connected to, which defeats DNS rebinding.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use reqwest::Url;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use shoal_lock::Mutex;

/// An error for a host that the SSRF policy blocks.
#[derive(Debug, thiserror::Error)]
#[error(
    "refusing to connect to {0}, which is this machine, a link-local address or an isolated \
     container"
)]
pub(crate) struct BlockedHost(pub(super) String);

/// The SSRF policy for a registry or for untrusted URLs. Also acts as the DNS resolver that
/// enforces it.
#[derive(Clone)]
pub(crate) struct SsrfGuard(Arc<Settings>);

/// A predicate for container addresses that untrusted input must not reach.
pub(crate) type IsIsolated = Arc<dyn Fn(IpAddr) -> bool + Send + Sync>;

/// Whether a registry was chosen by the operator or by untrusted input.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum RegistryTrust {
    /// Chosen or configured by the operator.
    Trusted,
    /// Named by untrusted input. It is treated as remote even on loopback, where it could be an
    /// attacker's published container port.
    Untrusted,
}

/// How private an address is. A registry may not refer to an address that is more private than its
/// own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Locality {
    /// Reachable from other hosts.
    Remote,
    /// A container address that the host can reach but outside clients cannot.
    Container,
    /// This machine or a link-local address.
    Local,
}

struct Settings {
    /// The registry's host, or `None` for untrusted URLs.
    registry: Option<String>,
    /// The least private address that the registry's name has resolved to. An attacker can add
    /// local DNS records, but needs at least one remote address to serve responses.
    furthest: Mutex<Option<IpAddr>>,
    /// Hosts of the operator's proxies, which are often on this machine.
    proxies: BTreeSet<String>,
    is_isolated: IsIsolated,
}

impl SsrfGuard {
    /// Creates the policy for a registry and the servers it refers to.
    pub(crate) fn new(registry: &str, is_isolated: IsIsolated) -> Self {
        Self::with(Some(registry.to_owned()), is_isolated)
    }

    /// Creates the policy for a registry that is treated as remote regardless of its address.
    pub(super) fn for_remote(is_isolated: IsIsolated) -> Self {
        // No host has the empty name, so the policy never learns a more private address.
        Self::new("", is_isolated)
    }

    /// Creates the policy for untrusted URLs, such as those in Dockerfiles. All of the node's
    /// addresses are blocked, because services on them may be meant only for the local network.
    pub(crate) fn for_untrusted(is_isolated: IsIsolated) -> Self {
        Self::with(None, is_isolated)
    }

    fn with(registry: Option<String>, is_isolated: IsIsolated) -> Self {
        let variables = ["http_proxy", "https_proxy", "all_proxy"];
        let values = variables.iter().flat_map(|name| [name.to_string(), name.to_uppercase()]);
        let proxies = values.filter_map(|name| proxy_host(&std::env::var(name).ok()?)).collect();
        Self(Arc::new(Settings { registry, furthest: Mutex::default(), proxies, is_isolated }))
    }

    /// Returns the policy for URLs that the server at `peer` supplies, or `None` if it is no
    /// stricter than this policy.
    pub(super) fn narrowed_to(&self, peer: IpAddr) -> Option<Self> {
        let is_stricter = self.locality(peer) < self.max_locality();
        is_stricter.then(|| Self::new(&peer.to_string(), Arc::clone(&self.0.is_isolated)))
    }

    /// Checks a host other than the registry. Only IP literals and proxy hosts are rejected here.
    /// Other names are checked when they are resolved.
    pub(crate) fn check(&self, host: &str) -> Result<(), BlockedHost> {
        let is_blocked =
            literal(host).is_some_and(|address| self.locality(address) > self.max_locality());
        match is_blocked || self.0.proxies.contains(host) {
            true => Err(BlockedHost(host.to_owned())),
            false => Ok(()),
        }
    }

    /// Checks the peer of an established connection, because a container network may have been
    /// added since the address was first checked.
    pub(crate) fn check_peer(&self, peer: Option<SocketAddr>) -> Result<(), BlockedHost> {
        let is_container = |peer: &IpAddr| (self.0.is_isolated)(peer.to_canonical());
        // The operator's proxy may be a container.
        let blocks_containers =
            self.0.proxies.is_empty() && self.max_locality() < Locality::Container;
        let peer =
            peer.map(|peer| peer.ip()).filter(|peer| blocks_containers && is_container(peer));
        peer.map_or(Ok(()), |peer| Err(BlockedHost(peer.to_string())))
    }

    /// Resolves `host` to its allowed addresses, with port 0.
    ///
    /// # Errors
    ///
    /// Fails if the lookup fails or every address is blocked.
    pub(crate) async fn lookup(&self, host: &str) -> io::Result<Vec<SocketAddr>> {
        self.check(host).map_err(io::Error::other)?;
        self.clone().addresses(host.trim_matches(['[', ']']).to_owned()).await
    }

    fn locality(&self, address: IpAddr) -> Locality {
        let blocks_node_addresses = self.0.registry.is_none();
        if is_host_local(address) || (blocks_node_addresses && is_node_address(address)) {
            Locality::Local
        } else if (self.0.is_isolated)(address.to_canonical()) {
            Locality::Container
        } else {
            Locality::Remote
        }
    }

    /// Returns the most private class of address that is allowed.
    fn max_locality(&self) -> Locality {
        let registry_address =
            self.0.registry.as_deref().and_then(literal).or_else(|| *self.0.furthest.lock());
        registry_address.map_or(Locality::Remote, |address| self.locality(address))
    }

    async fn addresses(self, name: String) -> io::Result<Vec<SocketAddr>> {
        let all = tokio::net::lookup_host((name.as_str(), 0)).await?.collect();
        self.choose(&name, all).map_err(io::Error::other)
    }

    /// Filters the resolved addresses of `name` by the policy. If `name` is the registry, first
    /// records its least private address.
    fn choose(&self, name: &str, mut all: Vec<SocketAddr>) -> Result<Vec<SocketAddr>, BlockedHost> {
        // Use only IPv4 for `localhost`, because any local user could bind the loopback address
        // that the registry does not use.
        if all.iter().any(|address| address.is_ipv4() && address.ip().is_loopback()) {
            all.retain(|address| address.is_ipv4() || !address.ip().is_loopback());
        }
        if self.0.registry.as_deref() == Some(name) {
            let mut furthest = self.0.furthest.lock();
            *furthest =
                all.iter().map(SocketAddr::ip).chain(*furthest).min_by_key(|ip| self.locality(*ip));
        }
        if !self.0.proxies.contains(name) {
            let max_locality = self.max_locality();
            all.retain(|address| self.locality(address.ip()) <= max_locality);
        }
        if all.is_empty() { Err(BlockedHost(name.to_owned())) } else { Ok(all) }
    }
}

impl Resolve for SsrfGuard {
    fn resolve(&self, name: Name) -> Resolving {
        let addresses = self.clone().addresses(name.as_str().to_owned());
        Box::pin(async move { Ok(Box::new(addresses.await?.into_iter()) as Addrs) })
    }
}

/// Extracts the host from a proxy URL, whose scheme is optional.
fn proxy_host(value: &str) -> Option<String> {
    let url = match value.contains("://") {
        true => Url::parse(value),
        false => Url::parse(&format!("http://{value}")),
    };
    url.ok()?.host_str().map(str::to_owned)
}

/// Parses a URL host as an IP literal.
fn literal(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

/// Returns whether `address` belongs to this node. Fails closed by returning true on error.
fn is_node_address(address: IpAddr) -> bool {
    super::route_lookup::is_local(address).unwrap_or(true)
}

/// Returns whether `address` is loopback, unspecified, link-local or a cloud metadata endpoint.
fn is_host_local(address: IpAddr) -> bool {
    match address.to_canonical() {
        address if shoal_proto::net::cloud_metadata::ADDRESSES.contains(&address) => true,
        IpAddr::V4(address) => {
            // All of 0.0.0.0/8 means "this host" (RFC 1122, 3.2.1.3).
            address.is_loopback() || address.is_link_local() || address.octets()[0] == 0
        }
        IpAddr::V6(address) => {
            address.is_loopback() || address.is_unspecified() || address.is_unicast_link_local()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rechecks_connected_peer() {
        let is_isolated = Arc::new(|address: IpAddr| address.to_string() == "10.65.0.9");
        let (furthest, proxies) = Default::default();
        let guard =
            SsrfGuard(Arc::new(Settings { registry: None, furthest, proxies, is_isolated }));
        let peer = |text: &str| guard.check_peer(text.parse().ok());
        assert!(peer("10.65.0.9:80").is_err() && peer("192.0.2.1:80").is_ok());
    }

    #[test]
    fn localhost_prefers_ipv4() {
        let guard = SsrfGuard::new("localhost", Arc::new(|_| false));
        let [six, four] = ["[::1]:0", "127.0.0.1:0"].map(|text| text.parse().unwrap());
        assert_eq!(guard.choose("localhost", vec![six, four]).unwrap(), [four]);
        assert_eq!(guard.choose("localhost", vec![six]).unwrap(), [six]);
    }

    #[test]
    fn classifies_local_and_metadata_addresses() {
        for address in [
            "127.0.0.1",
            "127.9.9.9",
            "0.0.0.0",
            "169.254.169.254",
            "::1",
            "::",
            "fe80::1",
            "fd00:ec2::254",
            "::ffff:100.100.100.200",
            "::ffff:127.0.0.1",
        ] {
            assert!(is_host_local(address.parse().unwrap()), "{address}");
        }
        for address in ["10.0.0.1", "192.168.1.1", "1.1.1.1", "fd00::1", "2001:db8::1"] {
            assert!(!is_host_local(address.parse().unwrap()), "{address}");
        }
    }

    #[tokio::test]
    async fn only_local_registry_may_refer_to_local_addresses() {
        let distant = SsrfGuard::new("192.0.2.1", Arc::new(|_| false));
        for host in ["127.0.0.1", "[::1]", "169.254.169.254", "[fe80::1]"] {
            assert!(distant.check(host).is_err(), "{host}");
            assert!(SsrfGuard::new("127.0.0.1", Arc::new(|_| false)).check(host).is_ok(), "{host}");
        }
        assert!(distant.check("10.0.0.1").is_ok());
        assert!(distant.clone().addresses("localhost".to_owned()).await.is_err());
        let here = SsrfGuard::new("localhost", Arc::new(|_| false))
            .addresses("localhost".to_owned())
            .await;
        assert!(!here.unwrap().is_empty());
    }

    #[test]
    fn blocks_dns_rebinding() {
        let guard =
            SsrfGuard::new("evil", Arc::new(|address| address == IpAddr::from([10, 208, 4, 2])));
        let choose = |name: &str, all: &[&str]| {
            let all = all.iter().map(|ip| SocketAddr::new(ip.parse().unwrap(), 0)).collect();
            guard.choose(name, all).unwrap_or_default().len()
        };
        assert_eq!(choose("evil", &["10.208.4.2"]), 1);
        assert!(guard.check("10.208.4.2").is_ok() && guard.check("127.0.0.1").is_err());
        assert_eq!(choose("evil", &["127.0.0.9", "192.0.2.1"]), 1);
        for name in ["evil", "other"] {
            assert_eq!(choose(name, &["127.0.0.1", "10.208.4.2"]), 0, "{name}");
        }
        assert!(guard.check("10.208.4.2").is_err());
    }

    #[test]
    fn registry_stays_allowed_when_its_network_appears_later() {
        let is_there = Arc::new(std::sync::OnceLock::new());
        let known = Arc::clone(&is_there);
        let guard = SsrfGuard::new("own", Arc::new(move |_| known.get().is_some()));
        let choose = || guard.choose("own", vec![([10, 208, 4, 2], 0).into()]);
        assert!(choose().is_ok() && is_there.set(()).is_ok() && choose().is_ok());
    }

    #[tokio::test]
    async fn untrusted_urls_cannot_reach_node_addresses() {
        let container: IpAddr = "10.208.4.2".parse().unwrap();
        let guard = SsrfGuard::for_untrusted(Arc::new(move |address| address == container));
        assert!(guard.lookup("localhost").await.is_err() && guard.lookup("[::1]").await.is_err());
        for host in ["10.208.4.2", "[::ffff:10.208.4.2]"] {
            assert!(guard.check(host).is_err() && guard.lookup(host).await.is_err(), "{host}");
        }
        assert!(guard.check("192.0.2.1").is_ok());
        // Find the node's outbound address, if it has one. No packet is sent.
        let own = std::net::UdpSocket::bind("0.0.0.0:0").unwrap();
        if own.connect("192.0.2.1:9").is_ok() {
            let address = own.local_addr().unwrap().ip().to_string();
            assert!(guard.check(&address).is_err(), "{address}");
            assert!(
                SsrfGuard::new("192.0.2.1", Arc::new(|_| false)).check(&address).is_ok(),
                "a registry may refer to the node's external address"
            );
        }
    }

    #[test]
    fn parses_proxy_with_and_without_scheme() {
        assert_eq!(proxy_host("http://user:secret@proxy.lan:3128/").unwrap(), "proxy.lan");
        assert_eq!(proxy_host("localhost:3128").unwrap(), "localhost");
        assert_eq!(proxy_host(""), None);
    }
}
