//! Forwards queries for external names to the host's or the container's configured resolvers, and
//! relays the responses.

use std::collections::HashMap;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use hickory_proto::op::{Header, Message, Query, ResponseCode};
use hickory_proto::serialize::binary::BinDecodable;
use shoal_lock::Mutex;
use tokio::sync::OnceCell;
use tokio::time::timeout;

use super::cache::Cache;
use super::resolvers::Resolvers;
use super::socket_pool::SocketPool;
use super::{answer, locked};
use crate::kernel::link;

/// Timeout for one query to one resolver.
const UPSTREAM_TIMEOUT: Duration = Duration::from_secs(2);
/// The address of systemd-resolved's stub resolver (systemd-resolved.service(8)).
const RESOLVED_STUB: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 53);
/// The files in which systemd-resolved, NetworkManager and Debian's dnsmasq list the servers behind
/// their loopback addresses.
const UPLINK_FILES: [&str; 3] = [
    "/run/systemd/resolve/resolv.conf",
    "/run/NetworkManager/no-stub-resolv.conf",
    "/run/dnsmasq/resolv.conf",
];
/// Maximum number of resolvers to try, as in libc.
const MAX_SERVERS: usize = 3;
/// Interval after which resolv.conf is read again. The host can change networks even while the
/// agent is stopped.
const RELOAD_INTERVAL: Duration = Duration::from_millis(100);

/// Responses to queries longer than this many bytes are not cached. A name has at most 255 bytes
/// (RFC 1035, section 2.3.4).
const MAX_CACHED_QUERY_LEN: usize = 512;

#[derive(Default)]
pub(super) struct Forwarder {
    cache: Mutex<Cache<QueryKey>>,
    /// In-flight upstream queries. Identical queries share one response.
    in_flight: Mutex<HashMap<QueryKey, SharedResponse>>,
    host: Mutex<Option<HostResolvers>>,
    resolvers: Resolvers,
}

/// Cached resolver list from the host's resolv.conf.
struct HostResolvers {
    resolv_conf: PathBuf,
    read: Instant,
    servers: Vec<SocketAddr>,
}

/// The network namespace from which a client's upstream queries are sent.
pub(super) struct ClientNamespace {
    pub(super) client: IpAddr,
    pub(super) pool: Arc<SocketPool>,
    /// Whether the resolvers are the host's, so that a loopback address refers to the host.
    pub(super) uses_host_servers: bool,
}

type SharedResponse = Arc<OnceCell<Option<Vec<u8>>>>;

/// Cache key: the resolvers, the transport and the query without its ID.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct QueryKey {
    /// Set for a client with its own routes. It can forge responses and change its routes at any
    /// time, so its responses are neither shared nor cached.
    client: Option<IpAddr>,
    servers: Vec<SocketAddr>,
    datagram: bool,
    /// The query without its two-byte ID.
    rest: Vec<u8>,
}

impl Forwarder {
    /// Returns the host's resolvers.
    pub(super) fn host_servers(&self, resolv_conf: &Path) -> Vec<SocketAddr> {
        let mut host = locked(&self.host);
        let is_fresh = |host: &&HostResolvers| {
            host.read.elapsed() < RELOAD_INTERVAL && host.resolv_conf == resolv_conf
        };
        if let Some(host) = host.as_ref().filter(is_fresh) {
            return host.servers.clone();
        }
        let servers = read_nameservers(resolv_conf);
        let resolv_conf = resolv_conf.to_owned();
        *host = Some(HostResolvers { resolv_conf, read: Instant::now(), servers: servers.clone() });
        servers
    }

    /// Returns a cached response, or queries the resolvers in order. Returns `None` if none
    /// responds.
    pub(super) async fn resolve(
        &self,
        query: &[u8],
        datagram: bool,
        servers: Vec<SocketAddr>,
        namespace: Option<&ClientNamespace>,
    ) -> Option<Vec<u8>> {
        let (id, rest) = query.split_at_checked(2)?;
        let client = namespace.map(|namespace| namespace.client);
        let question = QueryKey { client, servers, datagram, rest: rest.to_vec() };
        let known = locked(&self.cache).get(&question, Instant::now());
        let mut response = match known {
            Some(response) => response,
            None => self.query_deduplicated(question, namespace).await?,
        };
        response.get_mut(..2)?.copy_from_slice(id);
        Some(response)
    }

    async fn query_deduplicated(
        &self,
        question: QueryKey,
        namespace: Option<&ClientNamespace>,
    ) -> Option<Vec<u8>> {
        let answer = Arc::clone(locked(&self.in_flight).entry(question.clone()).or_default());
        let response =
            answer.get_or_init(|| self.query_servers(&question, namespace)).await.clone();

        let mut in_flight = locked(&self.in_flight);
        // The first waiter to wake removes the entry. Later waiters must not remove that of a newer
        // query.
        if in_flight.get(&question).is_some_and(|current| Arc::ptr_eq(current, &answer)) {
            in_flight.remove(&question);
            drop(in_flight);
            let is_cacheable =
                question.rest.len() <= MAX_CACHED_QUERY_LEN && question.client.is_none();
            if is_cacheable && let Some(response) = &response {
                locked(&self.cache).put(question, response, Instant::now());
            }
        }
        response
    }

    async fn query_servers(
        &self,
        question: &QueryKey,
        namespace: Option<&ClientNamespace>,
    ) -> Option<Vec<u8>> {
        // As in libc, try the next resolver after a failure or refusal.
        let mut refusal = None;
        for server in &question.servers {
            // The host's loopback resolvers are reachable only from the host's namespace.
            let is_loopback = server.ip().is_loopback();
            let namespace =
                namespace.filter(|namespace| !(namespace.uses_host_servers && is_loopback));

            // Do not reuse the client's ID: a known ID would help it poison the shared cache.
            let upstream = async {
                match namespace {
                    Some(namespace) => {
                        namespace.pool.query(*server, &question.rest, question.datagram).await
                    }
                    None => self.resolvers.query(*server, &question.rest, question.datagram).await,
                }
            };
            match timeout(UPSTREAM_TIMEOUT, upstream).await {
                Ok(Some(response)) if is_refusal(&response) => {
                    refusal
                        .get_or_insert(missing_single_label(*server, question).unwrap_or(response));
                }
                Ok(Some(response)) => return Some(response),
                _ => {}
            }
        }
        refusal
    }
}

/// Replaces the host's loopback resolvers with the servers that they forward to, if those are known.
pub(super) fn without_loopback(servers: Vec<SocketAddr>) -> Vec<SocketAddr> {
    first_remote(servers, &UPLINK_FILES.map(Path::new))
}

/// Returns the servers of other hosts in `servers`, or else in the first of `files` that has any.
fn first_remote(servers: Vec<SocketAddr>, files: &[&Path]) -> Vec<SocketAddr> {
    let lists = [servers].into_iter().chain(files.iter().map(|file| read_nameservers(file)));
    let mut remote = lists.map(|mut list| {
        list.retain(|server| !server.ip().is_loopback());
        list
    });
    remote.find(|list| !list.is_empty()).unwrap_or_default()
}

/// Returns NXDOMAIN in place of systemd-resolved's refusal of a name without a dot.
///
/// It asks no DNS server for the address of such a name, and responds with SERVFAIL or REFUSED.
/// Containers try the bare name first (`ndots:0`). After a failure, musl retries until its timeout,
/// and older versions of c-ares skip the search domains.
fn missing_single_label(server: SocketAddr, question: &QueryKey) -> Option<Vec<u8>> {
    if server.ip() != RESOLVED_STUB {
        return None;
    }
    let packet = [&[0, 0], &question.rest[..]].concat();
    let is_single_label =
        |query: &Query| query.name().num_labels() == 1 && query.query_type().is_ip_addr();
    let is_affected = Message::from_vec(&packet).ok()?.queries.first().is_some_and(is_single_label);
    is_affected.then(|| answer::no_such_name(&packet))?
}

/// Returns whether the response code is SERVFAIL, NOTIMP or REFUSED (RFC 1035, section 4.1.1).
fn is_refusal(response: &[u8]) -> bool {
    use ResponseCode::{NotImp, Refused, ServFail};
    Header::from_bytes(response)
        .is_ok_and(|header| matches!(header.metadata.response_code, ServFail | NotImp | Refused))
}

fn read_nameservers(resolv_conf: &Path) -> Vec<SocketAddr> {
    let text = fs::read(resolv_conf).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines = text.lines().filter_map(|line| {
        let mut words = line.split_ascii_whitespace();
        (words.next()? == "nameserver").then(|| parse_nameserver(words.next()?)).flatten()
    });
    lines.take(MAX_SERVERS).collect()
}

/// Parses a resolver's address. A link-local address has a zone: systemd-resolved writes the index
/// of the interface, and other programs its name.
fn parse_nameserver(text: &str) -> Option<SocketAddr> {
    let Some((address, zone)) = text.split_once('%') else {
        return Some(SocketAddr::new(text.parse().ok()?, 53));
    };
    let index = zone.parse().ok().or_else(|| link::index(zone).ok())?;
    Some(SocketAddrV6::new(address.parse().ok()?, 53, 0, index).into())
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::MessageType;
    use hickory_proto::rr::RecordType;
    use tokio::net::UdpSocket;

    use super::super::testing::message;
    use super::*;

    #[test]
    fn only_a_single_label_that_resolved_refuses_does_not_exist() {
        for (server, name, kind, is_missing) in [
            ("127.0.0.53:53", "db.", RecordType::A, true),
            ("127.0.0.53:53", "db.", RecordType::AAAA, true),
            ("127.0.0.53:53", "com.", RecordType::NS, false),
            ("127.0.0.53:53", "example.com.", RecordType::A, false),
            ("192.0.2.53:53", "db.", RecordType::A, false),
        ] {
            let mut query = Message::query();
            query.add_query(Query::query(name.parse().unwrap(), kind));
            let rest = query.to_vec().unwrap().split_off(2);
            let question = QueryKey { client: None, servers: Vec::new(), datagram: true, rest };

            let response = missing_single_label(server.parse().unwrap(), &question);
            let code =
                response.map(|bytes| Header::from_bytes(&bytes).unwrap().metadata.response_code);
            assert_eq!(
                code,
                is_missing.then_some(ResponseCode::NXDomain),
                "{server} {name} {kind}"
            );
        }
    }

    #[test]
    fn loopback_resolver_is_replaced_with_its_uplinks() {
        let dir = tempfile::tempdir().unwrap();
        let [missing, uplinks] = ["missing", "uplinks"].map(|name| dir.path().join(name));
        fs::write(&uplinks, "nameserver ::1\nnameserver 192.0.2.53\n").unwrap();
        let parse = |text: &str| Vec::from_iter(text.split(' ').filter_map(parse_nameserver));
        for (servers, file, expected) in [
            ("127.0.0.53", &uplinks, "192.0.2.53"),
            ("127.0.0.1 198.51.100.1", &uplinks, "198.51.100.1"),
            ("127.0.0.1", &missing, ""),
        ] {
            assert_eq!(
                first_remote(parse(servers), &[&missing, file]),
                parse(expected),
                "{servers}"
            );
        }
    }

    #[test]
    fn nameserver_keeps_its_zone() {
        for (text, expected) in [
            ("127.0.0.53", Some("127.0.0.53:53")),
            ("fe80::1%2", Some("[fe80::1%2]:53")),
            ("fe80::1%lo", Some("[fe80::1%1]:53")),
            ("fe80::1%missing", None),
        ] {
            assert_eq!(parse_nameserver(text), expected.map(|text| text.parse().unwrap()));
        }
    }

    #[tokio::test]
    async fn deduplicates_concurrent_queries() {
        let resolver = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let forwarder = Forwarder::default();
        let question = |name| QueryKey {
            client: None,
            servers: vec![resolver.local_addr().unwrap()],
            datagram: true,
            rest: message(0, MessageType::Query, name)[2..].to_vec(),
        };
        let answers = async {
            let mut buffer = [0; 512];
            let mut count = 0;
            let wait = Duration::from_millis(100);
            while let Ok(received) = timeout(wait, resolver.recv_from(&mut buffer)).await {
                let (length, client) = received.unwrap();
                // Echo the query with the response flag set.
                buffer[2] |= 0x80;
                resolver.send_to(&buffer[..length], client).await.unwrap();
                count += 1;
            }
            count
        };
        let same = || forwarder.query_deduplicated(question("www.example."), None);
        let other = forwarder.query_deduplicated(question("other.example."), None);
        let (first, second, other, upstream) = tokio::join!(same(), same(), other, answers);
        assert!(first.is_some() && first == second && other.is_some() && other != first);
        assert_eq!(upstream, 2);
        assert!(locked(&forwarder.in_flight).is_empty());
    }

    #[tokio::test]
    async fn tries_next_resolver_after_failure() {
        const SERVFAIL: u8 = 2;
        const REFUSED: u8 = 5;
        let mut resolvers = Vec::new();
        for code in [SERVFAIL, REFUSED, 0] {
            let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
            resolvers.push(socket.local_addr().unwrap());
            tokio::spawn(async move {
                let mut buffer = [0; 512];
                while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
                    buffer[2] |= 0x80;
                    buffer[3] = code;
                    socket.send_to(&buffer[..length], client).await.unwrap();
                }
            });
        }
        let rest = message(0, MessageType::Query, "www.example.")[2..].to_vec();
        for (servers, code) in [(&resolvers[..], 0), (&resolvers[..2], SERVFAIL)] {
            let servers = servers.to_vec();
            let question = QueryKey { client: None, servers, datagram: true, rest: rest.clone() };
            let response = Forwarder::default().query_servers(&question, None).await;
            assert_eq!(response.unwrap()[3], code);
        }
    }
}
