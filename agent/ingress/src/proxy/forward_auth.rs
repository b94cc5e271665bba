//! The messages of forward authentication: the request to the auth service, and the redirect to its
//! sign-in page. They follow the convention of Caddy and Traefik.

use std::time::Duration;

use http::request::Parts;
use http::uri::Authority;
use http::{HeaderMap, HeaderName, Method, Request, Uri, header};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use shoal_proto::v1::{self, HttpRoute};

use super::body::RequestBody;
use super::headers::{self, Origin};
use super::identity::canonical;
use super::rejection::Rejection;
use super::{IdentityHeaders, Route};

/// Headers that the auth service receives even if it replaces them for the application.
const CREDENTIALS: [&str; 3] = ["authorization", "cookie", "proxy-authorization"];
/// Prefixes of the client's headers that would mislead the auth service about the original request,
/// or that apply only to its body or its resource.
const WITHHELD_PREFIXES: [&str; 6] =
    ["content-", "if-", "range", "trailer", "x-authelia-", "x-original-"];

/// How a route asks its auth service.
#[derive(Debug, Clone, PartialEq)]
pub struct ForwardAuth {
    /// The connection settings and the path. Without them, no request is admitted.
    pub(super) target: Option<(Route, Uri)>,
    /// The headers to copy from the auth service's response to the request.
    pub(super) headers: Vec<HeaderName>,
    pub(super) timeout: Duration,
    sign_in: String,
}

impl ForwardAuth {
    /// Converts validated settings. `convert` returns the route to a service with the given name.
    #[must_use]
    pub fn new(spec: &v1::ForwardAuth, convert: impl FnOnce(&str, &HttpRoute) -> Route) -> Self {
        let timeout = spec.time_limit();
        let target = spec.parsed_url().zip(spec.target()).and_then(|(url, target)| {
            let mut route = convert(&url.host, &target);
            route.hold_timeout = Some(timeout);
            route.response_timeout = Some(timeout);
            Some((route, url.path.parse::<Uri>().ok()?))
        });
        let headers = spec.headers.iter().filter_map(|name| name.parse().ok()).collect();
        Self { target, headers, timeout, sign_in: spec.sign_in.clone() }
    }

    /// Returns where to send a client that got status 401, if it is a browser that opens a page.
    pub(super) fn sign_in_url(&self, original: &OriginalRequest<'_>) -> Option<String> {
        let page = &self.sign_in;
        let head = original.head;
        let accepted = head.headers.get(header::ACCEPT)?.to_str().ok()?;
        // A sign-in page that lacks a route of its own would redirect to itself.
        let is_loop = page.split('?').next() == Some(head.uri.path());
        if page.is_empty() || is_loop || !accepted.contains("text/html") {
            return None;
        }

        let destination = match page.starts_with('/') {
            // A browser would read a second slash as the start of a host name.
            true => format!("/{}", original.path().trim_start_matches(['/', '\\'])),
            false => original.url(),
        };
        // A page that ends in `=` names its own parameter for the destination.
        let parameter = match (page.ends_with('='), page.contains('?')) {
            (true, _) => "",
            (false, true) => "&rd=",
            (false, false) => "?rd=",
        };
        Some(format!("{page}{parameter}{}", utf8_percent_encode(&destination, NON_ALPHANUMERIC)))
    }
}

/// The client's request, as the proxy has routed it.
pub(super) struct OriginalRequest<'a> {
    pub(super) head: &'a Parts,
    pub(super) authority: &'a Authority,
    pub(super) origin: Origin,
    /// The HTTP and HTTPS ports of the ingress.
    pub(super) ports: [u16; 2],
}

impl OriginalRequest<'_> {
    fn scheme(&self) -> &'static str {
        if self.origin.is_https { "https" } else { "http" }
    }

    /// Returns the host in the form that selected the route. Another spelling, or a port that the
    /// client has made up, could miss the auth service's rule for it.
    fn host(&self) -> String {
        let host = self.authority.host().trim_end_matches('.').to_ascii_lowercase();
        let own_port = self.ports[usize::from(self.origin.is_https)];
        match (self.authority.port_u16().filter(|port| *port == own_port), self.origin.is_https) {
            (None, _) | (Some(80), false) | (Some(443), true) => host,
            (Some(port), _) => format!("{host}:{port}"),
        }
    }

    fn path(&self) -> String {
        let query = self.head.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        format!("{}{query}", self.head.uri.path())
    }

    fn url(&self) -> String {
        format!("{}://{}{}", self.scheme(), self.host(), self.path())
    }

    /// Builds the request for `path` of the auth service. Claims about the original request are
    /// dropped even behind a trusted proxy, because most proxies pass on what they do not set.
    pub(super) fn describe(
        &self,
        path: &Uri,
        identity_headers: Option<&IdentityHeaders>,
    ) -> Result<Request<RequestBody>, Rejection> {
        let mut fields = self.head.headers.clone();
        headers::rewrite_trailers(&mut fields);
        headers::remove_hop_by_hop(&mut fields, |name| {
            let name = canonical(name);
            name == "expect" || WITHHELD_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        });
        identity_headers.iter().for_each(|names| names.remove_from(&mut fields));
        fields.extend(select(&self.head.headers, &CREDENTIALS.map(HeaderName::from_static)));
        headers::join(&mut fields, header::COOKIE, b"; ")?;

        let host = self.host();
        let client = self.origin.address.to_string();
        let method = self.head.method.as_str();
        let uri = self.path();
        let url = self.url();
        for (name, value) in [
            ("host", host.as_str()),
            ("x-forwarded-for", client.as_str()),
            ("x-forwarded-host", host.as_str()),
            ("x-forwarded-method", method),
            ("x-forwarded-proto", self.scheme()),
            ("x-forwarded-uri", uri.as_str()),
            ("x-original-method", method),
            ("x-original-url", url.as_str()),
            ("x-real-ip", client.as_str()),
        ] {
            fields.insert(name, headers::value(value)?);
        }

        let request = Request::builder().method(Method::GET).uri(path.clone());
        let mut request = request.body(RequestBody::default()).or(Err(Rejection::Malformed))?;
        *request.headers_mut() = fields;
        Ok(request)
    }
}

/// Returns all values of the named headers.
pub(super) fn select(headers: &HeaderMap, names: &[HeaderName]) -> HeaderMap {
    let selected = headers.iter().filter(|(name, _)| names.contains(name));
    selected.map(|(name, value)| (name.clone(), value.clone())).collect()
}
