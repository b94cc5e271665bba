//! Parsing and validation of a route's forward authentication.

use std::time::Duration;

use tonic::codegen::http::{HeaderName, Uri};

use super::{
    HTTP_PORT, HTTPS_PORT, MAX_HEADERS, MAX_PATH_LEN, MAX_TIMEOUT, RouteError, is_hop_by_hop,
    require,
};
use crate::api::time::std_duration;
use crate::v1::{ForwardAuth, HttpRoute, PayloadReference};

const FIELD: &str = "forward_auth";
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_HEADER_NAME_LEN: usize = 128;

/// The parts of an auth service's URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuthUrl {
    /// Whether the scheme is https.
    pub is_https: bool,
    /// `SERVICE` or `SERVICE.STACK`.
    pub host: String,
    /// The container port.
    pub port: u16,
    /// The path with the query.
    pub path: String,
}

impl AuthUrl {
    /// Returns the service's name in its stack, and the stack unless it is the route's own.
    #[must_use]
    pub fn service(&self) -> (&str, Option<&str>) {
        match self.host.rsplit_once('.') {
            Some((service, stack)) => (service, Some(stack)),
            None => (&self.host, None),
        }
    }
}

impl ForwardAuth {
    /// Parses the URL. Returns `None` if it is invalid.
    #[must_use]
    pub fn parsed_url(&self) -> Option<AuthUrl> {
        let url: Uri = self.url.parse().ok()?;
        let (is_https, default_port) = match url.scheme_str()? {
            "http" => (false, HTTP_PORT),
            "https" => (true, HTTPS_PORT),
            _ => return None,
        };
        let authority = url.authority()?.as_str();
        let (host, port) = match authority.split_once(':') {
            Some((host, port)) => (host, port.parse::<u16>().ok()?),
            None => (authority, default_port),
        };
        let is_name = host.starts_with(|first: char| first.is_ascii_alphanumeric())
            && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte));
        let query = url.query().map(|query| format!("?{query}")).unwrap_or_default();
        let path = format!("{}{query}", url.path());
        (is_name && port != 0).then(|| AuthUrl { is_https, host: host.to_owned(), port, path })
    }

    /// Returns the time limit for the auth service's response headers.
    #[must_use]
    pub fn time_limit(&self) -> Duration {
        self.timeout.as_ref().map_or(DEFAULT_TIMEOUT, std_duration)
    }

    /// Describes the connections to the auth service, as a route without a host.
    #[must_use]
    pub fn target(&self) -> Option<HttpRoute> {
        let url = self.parsed_url()?;
        let mut tls = self.backend_tls.clone().unwrap_or_default();
        if tls.server_name.is_empty() {
            tls.server_name = url.host.to_ascii_lowercase();
        }
        Some(HttpRoute {
            path: "/".to_owned(),
            port: url.port.into(),
            backend_tls: url.is_https.then_some(tls),
            ..HttpRoute::default()
        })
    }

    pub(super) fn check(&self) -> Result<(), RouteError> {
        let is_plain =
            |url: &str| url.len() <= MAX_PATH_LEN && url.is_ascii() && !url.contains('#');
        let target = self.target().filter(|_| is_plain(&self.url));
        let expected = "the URL of a service, such as http://auth:4180/oauth2/auth";
        require(target.is_some(), FIELD, &self.url, expected)?;
        if let Some(tls) = target.and_then(|target| target.backend_tls) {
            tls.check(FIELD)?;
        } else {
            require(self.backend_tls.is_none(), FIELD, &self.url, "an https URL with backend_tls")?;
        }
        let count = self.headers.len();
        require(count <= MAX_HEADERS, FIELD, format!("{count} headers"), "at most 64 headers")?;
        for name in &self.headers {
            let expected = "the name of an identity header, such as Remote-User";
            require(can_carry_identity(name), FIELD, name, expected)?;
        }
        let page = &self.sign_in;
        let is_location = page.parse::<Uri>().is_ok_and(|url| match url.scheme_str() {
            Some(scheme) => matches!(scheme, "http" | "https"),
            None => page.starts_with('/') && !page.starts_with("//"),
        });
        let expected = "a path such as /oauth2/start, or an http or https URL, as sign_in";
        require(page.is_empty() || (is_location && is_plain(page)), FIELD, page, expected)?;
        let timeout = self.time_limit();
        let is_valid = !timeout.is_zero() && timeout <= MAX_TIMEOUT;
        require(is_valid, FIELD, format!("{timeout:?}"), "a positive timeout up to 24h")
    }
}

/// Returns whether a header can be replaced, in every spelling, without changing how a request is
/// routed or framed. A name with `*` is refused because its author expects a pattern.
fn can_carry_identity(name: &str) -> bool {
    name.len() <= MAX_HEADER_NAME_LEN
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
        && name.replace(['_', '.'], "-").parse::<HeaderName>().is_ok_and(|name| {
            !is_hop_by_hop(&name)
                && !matches!(name.as_str(), "host" | "content-length" | "trailer" | "expect")
        })
}

impl HttpRoute {
    /// Returns the URL of the route's auth service, if it has one.
    #[must_use]
    pub fn auth_url(&self) -> Option<AuthUrl> {
        self.forward_auth.as_ref()?.parsed_url()
    }

    /// Returns the secret or config with which the auth service's certificate is verified.
    #[must_use]
    pub fn auth_ca(&self) -> Option<&PayloadReference> {
        self.forward_auth.as_ref()?.backend_tls.as_ref()?.ca.as_ref()
    }
}
