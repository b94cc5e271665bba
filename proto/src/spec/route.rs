//! Validation of the routes and settings of the HTTP(S) ingress.

mod backend_tls;
mod cluster_addresses;
mod former;
mod forward_auth;
mod maintenance;
mod rate_limit;

use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use tonic::codegen::http::{HeaderName, HeaderValue, Uri};

pub use self::cluster_addresses::ClusterAddresses;
pub use self::forward_auth::AuthUrl;
use crate::api::time::std_duration;
use crate::v1::{HttpRoute, IngressSettings, PayloadKind, PayloadReference, RouteTls};

const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;
/// Length limits of a host name and its labels (RFC 1035, section 2.3.4).
const MAX_HOST_LEN: usize = 253;
const MAX_LABEL_LEN: usize = 63;
const MAX_PATH_LEN: usize = 1024;
const MAX_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// Domains for which no public CA issues certificates.
const PRIVATE_DOMAINS: [&str; 6] =
    [".localhost", ".local", ".internal", ".lan", ".home.arpa", ".test"];
/// Limits of a route's response headers. The proxy copies them into every response, and its header
/// map panics when it is full.
const MAX_HEADERS: usize = 64;
const MAX_HEADER_BYTES: usize = 32 << 10;

/// An invalid field of a route.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid {field} {value:?}: expected {expected}")]
pub struct RouteError {
    /// Name of the field, as in a compose file.
    pub field: &'static str,
    /// The invalid value.
    pub value: String,
    /// Description of the valid values.
    pub expected: &'static str,
}

fn require(
    is_valid: bool,
    field: &'static str,
    value: impl ToString,
    expected: &'static str,
) -> Result<(), RouteError> {
    if is_valid { Ok(()) } else { Err(RouteError { field, value: value.to_string(), expected }) }
}

/// Validates a host name or a wildcard for one label.
///
/// # Errors
///
/// Returns an error for anything else, including IP addresses and upper case letters.
pub fn check_host(host: &str) -> Result<(), RouteError> {
    let is_label = |label: &str| {
        (1..=MAX_LABEL_LEN).contains(&label.len())
            && label.trim_matches('-') == label
            && label.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
    };
    let name = host.strip_prefix("*.").unwrap_or(host);
    // A numeric last label would make the name an IP address.
    let last_label = name.rsplit('.').next().unwrap_or_default();
    let is_numeric = last_label.bytes().all(|byte| byte.is_ascii_digit());
    let is_valid = host.len() <= MAX_HOST_LEN && name.split('.').all(is_label) && !is_numeric;
    require(is_valid, "host", host, "a DNS name such as shop.example.com or *.example.com")
}

/// Returns whether a host is only meaningful on a private network.
#[must_use]
pub fn is_private_host(host: &str) -> bool {
    !host.contains('.') || PRIVATE_DOMAINS.iter().any(|domain| host.ends_with(domain))
}

/// Returns whether a header applies to a single connection (RFC 9110, section 7.6.1).
#[must_use]
pub fn is_hop_by_hop(name: &HeaderName) -> bool {
    matches!(
        name.as_str(),
        "connection"
            | "keep-alive"
            | "proxy-connection"
            | "proxy-authenticate"
            | "proxy-authorization"
            | "te"
            | "transfer-encoding"
            | "upgrade"
            | "http2-settings"
    )
}

/// Parses an IP address or a CIDR range.
#[must_use]
pub fn parse_range(text: &str) -> Option<IpNet> {
    text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from))
}

/// Checks that each entry of the list `field` is an IP address or a CIDR range.
///
/// # Errors
/// Fails for the first invalid entry.
pub fn check_ranges(field: &'static str, ranges: &[String]) -> Result<(), RouteError> {
    let expected = "an IP address or a range such as 10.0.0.0/8";
    ranges.iter().try_for_each(|text| require(parse_range(text).is_some(), field, text, expected))
}

fn is_path_prefix(path: &str) -> bool {
    let is_segment = |segment: &str| {
        !matches!(segment, "" | "." | "..")
            && segment
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-._~@:+".contains(&byte))
    };
    let rest = path.strip_prefix('/').filter(|_| path.len() <= MAX_PATH_LEN);
    rest.is_some_and(|rest| rest.is_empty() || rest.split('/').all(is_segment))
}

impl HttpRoute {
    /// Returns the secrets and configs that the route uses.
    pub fn secrets(&self) -> impl Iterator<Item = &PayloadReference> {
        [&self.certificate, &self.key, &self.basic_auth]
            .into_iter()
            .flatten()
            .chain(self.backend_ca())
            .chain(self.auth_ca())
    }

    /// Returns the secrets and configs that the route uses, for modification.
    pub fn secrets_mut(&mut self) -> impl Iterator<Item = &mut PayloadReference> {
        let ca = self.backend_tls.as_mut().and_then(|tls| tls.ca.as_mut());
        let auth_ca =
            self.forward_auth.as_mut().and_then(|auth| auth.backend_tls.as_mut()?.ca.as_mut());
        let secrets = [&mut self.certificate, &mut self.key, &mut self.basic_auth];
        secrets.into_iter().flatten().chain(ca).chain(auth_ca)
    }

    /// Returns the container port, or `None` for a redirect.
    #[must_use]
    pub fn target_port(&self) -> Option<u16> {
        u16::try_from(self.port).ok().filter(|port| *port != 0 && self.redirect.is_empty())
    }

    /// Returns the route's public URL.
    #[must_use]
    pub fn url(&self, settings: &IngressSettings) -> String {
        let [http, https] = settings.ports();
        let (scheme, port, default) = match self.tls() {
            RouteTls::None => ("http", http, HTTP_PORT),
            _ => ("https", https, HTTPS_PORT),
        };
        let port = if port == default { String::new() } else { format!(":{port}") };
        format!("{scheme}://{}{port}{}", self.host, self.path.trim_end_matches('/'))
    }

    /// Validates the route.
    ///
    /// # Errors
    ///
    /// Returns the first invalid field.
    pub fn check(&self) -> Result<(), RouteError> {
        check_host(&self.host)?;
        let expected = "a prefix such as /api, without wildcards, escapes or dot segments";
        require(is_path_prefix(&self.path), "path", &self.path, expected)?;
        self.check_target()?;
        self.check_backend_tls()?;
        self.check_tls()?;
        check_ranges("allow", &self.allow)?;
        self.check_headers()?;
        self.forward_auth.iter().try_for_each(crate::v1::ForwardAuth::check)?;
        self.rate_limit.iter().try_for_each(crate::v1::RouteRateLimit::check)?;

        // Cookie names and header names are both HTTP tokens.
        let cookie = &self.sticky_cookie;
        let is_token = cookie.is_empty() || cookie.parse::<HeaderName>().is_ok();
        require(is_token, "sticky_cookie", cookie, "a cookie name")?;

        self.check_timeouts()?;
        self.check_secret_kinds()
    }

    fn check_timeouts(&self) -> Result<(), RouteError> {
        for (field, timeout, may_be_zero) in [
            ("response_timeout", &self.response_timeout, false),
            ("idle_timeout", &self.idle_timeout, false),
            ("hold_timeout", &self.hold_timeout, true),
            ("drain_timeout", &self.drain_timeout, true),
        ] {
            let Some(timeout) = timeout.as_ref().map(std_duration) else { continue };
            let is_valid = timeout <= MAX_TIMEOUT && (may_be_zero || !timeout.is_zero());
            require(is_valid, field, format!("{timeout:?}"), "a positive duration up to 24h")?;
        }
        Ok(())
    }

    /// Checks that the certificate, the key and the credentials refer to secrets, not to configs.
    fn check_secret_kinds(&self) -> Result<(), RouteError> {
        for used in [&self.certificate, &self.key, &self.basic_auth].into_iter().flatten() {
            let is_secret = used.kind == i32::from(PayloadKind::Secret);
            require(is_secret, "secret", &used.name, "a secret")?;
        }
        Ok(())
    }

    fn check_headers(&self) -> Result<(), RouteError> {
        let count = self.headers.len();
        let bytes: usize = self.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
        let fits = count <= MAX_HEADERS && bytes <= MAX_HEADER_BYTES;
        let size = format!("{count} headers, {bytes} bytes");
        require(fits, "headers", size, "at most 64 headers and 32 KiB")?;
        self.headers.iter().try_for_each(|(name, value)| {
            let is_valid = name.parse::<HeaderName>().is_ok_and(|name| {
                !is_hop_by_hop(&name) && !matches!(name.as_str(), "content-length" | "trailer")
            });
            require(is_valid, "headers", name, "the name of an end-to-end header")?;
            require(value.parse::<HeaderValue>().is_ok(), "headers", value, "one line of text")
        })
    }

    fn check_target(&self) -> Result<(), RouteError> {
        let status = self.redirect_status;
        if self.redirect.is_empty() {
            require(status == 0, "redirect_status", status, "it only together with redirect")?;
            let expected = "a container port from 1 to 65535, or a redirect";
            return require(self.target_port().is_some(), "port", self.port, expected);
        }

        let is_url = self.redirect.parse::<Uri>().is_ok_and(|url| {
            matches!(url.scheme_str(), Some("http" | "https"))
                && !self.redirect.contains(['?', '#'])
        });
        require(is_url, "redirect", &self.redirect, "an http or https URL without a query")?;
        let is_redirect = matches!(status, 0 | 301..=303 | 307 | 308);
        require(is_redirect, "redirect_status", status, "301, 302, 303, 307 or 308")
    }

    fn check_tls(&self) -> Result<(), RouteError> {
        let tls = self.tls();
        let is_complete = match tls {
            RouteTls::Secret => self.certificate.is_some(),
            _ => self.certificate.is_none() && self.key.is_none(),
        };
        let expected = "acme, internal or none without a secret, or a secret with a certificate";
        require(is_complete, "tls", tls.name(), expected)
    }
}

impl RouteTls {
    /// Returns the name that compose files and `ctl` use.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Acme => "acme",
            Self::Internal => "internal",
            Self::Secret => "secret",
            Self::None => "none",
        }
    }
}

impl IngressSettings {
    /// Returns the HTTP and HTTPS ports, with defaults applied.
    #[must_use]
    pub fn ports(&self) -> [u16; 2] {
        [(self.http_port, HTTP_PORT), (self.https_port, HTTPS_PORT)].map(|(port, default)| {
            u16::try_from(port).ok().filter(|port| *port != 0).unwrap_or(default)
        })
    }

    /// Validates the settings.
    ///
    /// # Errors
    ///
    /// Returns the first invalid field.
    pub fn check(&self) -> Result<(), RouteError> {
        for port in [self.http_port, self.https_port] {
            require(u16::try_from(port).is_ok(), "port", port, "a number from 1 to 65535")?;
        }
        let [http, https] = self.ports();
        require(http != https, "port", https, "different ports for HTTP and HTTPS")?;
        check_ranges("trusted proxy", &self.trusted_proxies)
    }
}
