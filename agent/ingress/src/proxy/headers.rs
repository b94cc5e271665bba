//! Validates and rewrites headers (RFC 9110, section 7; RFC 9112, section 6; RFC 9113, section 8).

use std::net::{IpAddr, SocketAddr};

use http::request::Parts;
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Version, header};
use shoal_proto::spec::route::is_hop_by_hop;

use super::listener::Connection;
use super::rejection::Rejection;
use super::{Scheme, State};

pub(super) const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
pub(super) const FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");
const CLOUDFRONT_PROTO: HeaderName = HeaderName::from_static("cloudfront-forwarded-proto");
pub(super) const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// Endings of the headers in which proxies and CDNs pass on the client's address, such as
/// `True-Client-IP`, `CF-Connecting-IP` and `X-Original-Forwarded-For`.
const ADDRESS_SUFFIXES: [&str; 19] = [
    "client-ip",
    "clientip",
    "client-address",
    "connecting-ip",
    "connecting-ipv6",
    "external-address",
    "forwarded",
    "forwarded-for",
    "original-for",
    "originating-ip",
    "pseudo-ipv4",
    "real-ip",
    "remote-addr",
    "remote-ip",
    "socketip",
    "source-ip",
    "true-ip",
    "user-ip",
    "viewer-address",
];

/// Rejects requests that two servers could interpret differently. Returns the request's authority,
/// and makes sure that the `Host` header has it.
pub(super) fn validate_and_set_host(head: &mut Parts) -> Result<Authority, Rejection> {
    let headers = &mut head.headers;
    let single = |name| {
        let mut values = headers.get_all(name).iter();
        let first = values.next();
        if values.next().is_some() { Err(Rejection::Malformed) } else { Ok(first) }
    };
    let has_unclear_length = single(header::TRANSFER_ENCODING)?.is_some_and(|encoding| {
        !encoding.as_bytes().eq_ignore_ascii_case(b"chunked")
            || headers.contains_key(header::CONTENT_LENGTH)
    });
    if has_unclear_length || head.method == Method::CONNECT || !head.uri.path().starts_with('/') {
        return Err(Rejection::Malformed);
    }
    let authority = match (head.uri.authority(), single(header::HOST)?) {
        (Some(authority), _) => {
            headers.insert(header::HOST, value(authority.as_str())?);
            authority.clone()
        }
        (None, Some(host)) => Authority::try_from(host.as_bytes()).or(Err(Rejection::Malformed))?,
        (None, None) => return Err(Rejection::Malformed),
    };
    // Only a numeric or empty port may accompany the host (RFC 3986, section 3.2.3).
    let is_port = |port: &str| port.bytes().all(|byte| byte.is_ascii_digit());
    match authority.as_str().strip_prefix(authority.host()) {
        Some("") => Ok(authority),
        Some(rest) if rest.strip_prefix(':').is_some_and(is_port) => Ok(authority),
        _ => Err(Rejection::Malformed),
    }
}

pub(super) fn value(text: &str) -> Result<HeaderValue, Rejection> {
    text.parse().or(Err(Rejection::Malformed))
}

/// The original client of a request, which may be behind trusted proxies.
#[derive(Clone, Copy)]
pub(super) struct Origin {
    pub(super) address: IpAddr,
    pub(super) is_https: bool,
    pub(super) is_proxied: bool,
}

impl Origin {
    pub(super) fn of(connection: &Connection, headers: &HeaderMap, state: &State) -> Self {
        let is_proxied = state.trusts_headers(connection.peer, connection.proxy_header);
        let mut origin = Self {
            address: connection.peer,
            is_https: connection.scheme == Scheme::Https
                || connection.proxy_header.is_some_and(|header| header.is_https),
            is_proxied,
        };
        if !is_proxied {
            return origin;
        }
        // Each proxy appends its peer. Entries before the last untrusted address may be forged.
        for hop in list(headers, FORWARDED_FOR).rev() {
            let address = hop.parse().or_else(|_| hop.parse().map(|peer: SocketAddr| peer.ip()));
            // An entry that is not an address counts as 0.0.0.0.
            origin.address = address.unwrap_or(IpAddr::from([0; 4])).to_canonical();
            if !state.is_trusted_proxy(origin.address) {
                break;
            }
        }
        origin.is_https = claims_https(headers).unwrap_or(origin.is_https);
        origin
    }
}

/// Returns whether the client used HTTPS according to a proxy's headers, if they name a scheme.
pub(super) fn claims_https(headers: &HeaderMap) -> Option<bool> {
    let first = |name| list(headers, name).next();
    let scheme = first(FORWARDED_PROTO).or_else(|| first(CLOUDFRONT_PROTO)).or_else(|| {
        // RFC 7239, section 5.4.
        let mut pairs =
            first(header::FORWARDED)?.split(';').filter_map(|pair| pair.split_once('='));
        Some(pairs.find(|(name, _)| name.trim().eq_ignore_ascii_case("proto"))?.1.trim_matches('"'))
    })?;
    Some(["https", "wss"].iter().any(|secure| scheme.eq_ignore_ascii_case(secure)))
}

/// Returns the elements of a comma-separated header. An element that is not UTF-8 is empty.
fn list(headers: &HeaderMap, name: HeaderName) -> impl DoubleEndedIterator<Item = &str> {
    let values = headers.get_all(name).into_iter();
    let elements = values.flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    elements.map(|element| str::from_utf8(element).unwrap_or_default().trim())
}

/// Removes the hop-by-hop headers, and those that `is_unwanted` selects.
pub(super) fn remove_hop_by_hop(headers: &mut HeaderMap, is_unwanted: impl Fn(&str) -> bool) {
    let mut names: Vec<HeaderName> = headers
        .keys()
        .filter(|name| is_hop_by_hop(name) || is_unwanted(name.as_str()))
        .cloned()
        .collect();
    let nominated = list(headers, header::CONNECTION).filter(|name| headers.contains_key(*name));
    names.extend(nominated.filter_map(|name| name.parse::<HeaderName>().ok()));
    for name in names.into_iter().filter(|name| name != header::HOST) {
        headers.remove(name);
    }
}

/// Returns whether a header makes claims about the original request.
fn describes_origin(name: &str) -> bool {
    name.starts_with("x-forwarded-")
        || matches!(name, "x-original-url" | "x-request-id" | "x-rewrite-url")
        || ADDRESS_SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
}

/// Returns whether a header is another spelling of one that [`describes_origin`]. CGI-style servers
/// map all punctuation to the same character.
fn imitates_origin(name: &str) -> bool {
    let is_unusual = |letter: char| letter != '-' && !letter.is_ascii_alphanumeric();
    name.contains(is_unusual) && describes_origin(&name.replace(is_unusual, "-"))
}

/// Removes claims about the original request from trailers, which some servers merge with the
/// headers. Proxies never put them there, so they come from the client even behind a trusted proxy.
pub(super) fn rewrite_trailers(trailers: &mut HeaderMap) {
    remove_hop_by_hop(trailers, |name| {
        name == "proxy" || describes_origin(name) || imitates_origin(name)
    });
}

/// Returns the protocol to which the client wants to switch. Switching to another HTTP version is
/// not offered, because the requests in such a tunnel would bypass the routes.
pub(super) fn requested_upgrade(head: &Parts) -> Option<HeaderValue> {
    let upgrade = head.headers.get(header::UPGRADE)?;
    let protocol = upgrade.to_str().ok()?.to_ascii_lowercase();
    let is_allowed = head.version == Version::HTTP_11
        && !["h2", "http", "tls"].iter().any(|name| protocol.contains(name))
        && list(&head.headers, header::CONNECTION).any(|name| name.eq_ignore_ascii_case("upgrade"));
    is_allowed.then(|| upgrade.clone())
}

pub(super) fn set_upgrade(headers: &mut HeaderMap, protocol: HeaderValue) {
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, protocol);
}

/// Turns the client's headers into those for the task.
pub(super) fn rewrite_request(
    headers: &mut HeaderMap,
    connection: &Connection,
    origin: Origin,
) -> Result<(), Rejection> {
    let accepts_trailers = list(headers, header::TE).any(|coding| coding == "trailers");
    remove_hop_by_hop(headers, |name| {
        // CGI-style servers map "Proxy" to HTTP_PROXY.
        matches!(name, "expect" | "proxy")
            || imitates_origin(name)
            || (!origin.is_proxied && describes_origin(name))
    });
    headers.reserve(5);
    if accepts_trailers {
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
    }
    join(headers, header::COOKIE, b"; ")?;
    headers.append(FORWARDED_FOR, connection.peer_header.clone());
    if origin.is_proxied {
        join(headers, FORWARDED_FOR, b", ")?;
        headers.insert(REAL_IP, value(&origin.address.to_string())?);
    } else {
        headers.insert(REAL_IP, connection.peer_header.clone());
    }
    let scheme = if origin.is_https { "https" } else { "http" };
    headers.insert(FORWARDED_PROTO, HeaderValue::from_static(scheme));
    if let Some(host) = headers.get(header::HOST).cloned() {
        headers.entry(FORWARDED_HOST).or_insert(host);
    }
    Ok(())
}

/// Combines the values of a repeated header.
pub(super) fn join(
    headers: &mut HeaderMap,
    name: HeaderName,
    separator: &[u8],
) -> Result<(), Rejection> {
    if headers.get_all(&name).iter().nth(1).is_some() {
        let values: Vec<_> = headers.get_all(&name).iter().map(HeaderValue::as_bytes).collect();
        let joined = values.join(separator).try_into().or(Err(Rejection::Malformed))?;
        headers.insert(name, joined);
    }
    Ok(())
}

pub(super) fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let mut pairs = headers.get(header::COOKIE)?.as_bytes().split(|byte| *byte == b';');
    pairs.find_map(|pair| str::from_utf8(pair).ok()?.trim().strip_prefix(name)?.strip_prefix('='))
}

pub(super) fn is_grpc(head: &Parts) -> bool {
    let content_type = head.headers.get(header::CONTENT_TYPE);
    let suffix = content_type.and_then(|value| value.as_bytes().strip_prefix(b"application/grpc"));
    head.version == Version::HTTP_2 && matches!(suffix, Some([] | [b'+' | b';', ..]))
}
