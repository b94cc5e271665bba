//! Registry errors, classified by the remedy they need.

use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use super::client;
use super::ssrf_guard::BlockedHost;
use super::tls::is_authority;
use crate::oci::digest::Digest;
use crate::oci::reference::Reference;
use shoal_files::truncate_text::excerpt;
use shoal_proto::spec::image_name::CLUSTER;
use shoal_proto::v1::{Remedy, RemedyKind};

/// An error from a registry request.
#[derive(Debug, Clone, thiserror::Error)]
#[allow(missing_docs)]
pub enum RegistryError {
    #[error("image {reference} is not in the registry {host}; check its name and tag")]
    NotFound { reference: Reference, host: String },
    #[error("registry {host} is missing blob {digest} of {repository}; push the image again")]
    BlobNotFound { host: String, repository: String, digest: Digest },
    #[error(
        "registry {host} denies access to {repository}{}; {}",
        detail(.reason), access_hint(.host)
    )]
    Denied { host: String, repository: String, reason: String },
    #[error(
        "registry {host} refused the user name and password{}; log in again: {}",
        detail(.reason), login_hint(.host)
    )]
    BadCredentials { host: String, reason: String },
    /// Like [`Self::BadCredentials`], for a user who is logging in.
    #[error("registry {host} refused the user name and password{}", detail(.reason))]
    LoginRefused { host: String, reason: String },
    #[error(
        "mirror {mirror} denies access (log in with \"{login}\") and its registry is unavailable: \
         {registry_error}",
        login = cluster_login(.mirror)
    )]
    MirrorDenied { registry_error: Box<RegistryError>, mirror: String },
    #[error(
        "registry {host} refuses connections; check that it is running and that the port is \
         correct"
    )]
    Refused { host: String },
    #[error("cannot resolve registry {host}: {reason}; check the name and this host's DNS")]
    Dns { host: String, reason: String },
    #[error(
        "registry {host} cannot be reached: {reason}; check the address and this host's network"
    )]
    Unreachable { host: String, reason: String },
    #[error("registry {host} did not respond within {seconds} s; check the network and firewalls")]
    Timeout { host: String, seconds: u64 },
    #[error("the certificate of registry {host} is signed by an authority that this host does not trust{}", ca_hint(.put_at))]
    UnknownAuthority { host: String, put_at: Option<PathBuf> },
    #[error("the certificate of registry {host} is not valid: {reason}")]
    Certificate { host: String, reason: String },
    #[error(
        "registry {host} uses plain HTTP; enable TLS on it, or set http = true under \
         [registries.\"{host}\"] in this node's /etc/shoal/agent.toml and restart the agent"
    )]
    PlainHttp { host: String },
    #[error("the connection to registry {host} was lost: {reason}")]
    Broken { host: String, reason: String },
    #[error("registry {host} returned HTTP {status} for {what}{}{}", detail(.reason), retry_hint(.retry_after))]
    Status {
        host: String,
        what: String,
        status: u16,
        reason: String,
        retry_after: Option<Duration>,
    },
    #[error("registry {host} sent {what} longer than the {limit} bytes allowed")]
    TooLong { host: String, what: String, limit: u64 },
    #[error(
        "registry {host} sent {what} that does not match its digest: expected {want}, got {got}; \
         the registry or a proxy is serving damaged data"
    )]
    Digest { host: String, what: String, want: Digest, got: Digest },
    #[error("registry {host} sent an unsupported authentication challenge: {challenge:?}")]
    Challenge { host: String, challenge: String },
    #[error("cannot get a token for registry {host} from token server {realm}: {reason}")]
    Token { host: String, realm: String, reason: String },
    #[error("refusing to follow registry {host} to {to}, {reason}")]
    UnsafeRedirect { host: String, to: String, reason: &'static str },
    #[error("cannot load the certificates in {path}: {reason}")]
    CaFile { path: PathBuf, reason: String },
}

/// Formats a server's explanation, if any, as a suffix for a message.
pub(super) fn detail(reason: &str) -> String {
    if reason.is_empty() { String::new() } else { format!(" ({reason})") }
}

/// Returns the remedy for denied access. Any node may pull from the built-in registry, but only
/// managers may push without credentials.
fn access_hint(host: &str) -> String {
    match host {
        CLUSTER => "workers cannot push to this registry; push from a manager".to_owned(),
        _ => format!("the repository does not exist or needs a login: {}", login_hint(host)),
    }
}

fn retry_hint(after: &Option<Duration>) -> String {
    match after {
        Some(after) if !after.is_zero() => {
            format!("; retry after {} s", after.as_secs().max(1))
        }
        _ => String::new(),
    }
}

fn login_remedy(host: &str) -> Remedy {
    RemedyKind::AddRegistryLogin.of(host).with_note(&format!(
        ", with --cluster to share the login with all nodes (Docker clients: \"docker login {host}\")"
    ))
}

fn cluster_login(host: &str) -> Remedy {
    RemedyKind::AddRegistryLogin.with_command(host, &format!("ctl login --cluster {host}"))
}

fn login_hint(host: &str) -> String {
    let Remedy { command, command_note, .. } = login_remedy(host);
    format!("\"{command}\"{command_note}")
}

fn ca_hint(put_at: &Option<PathBuf>) -> String {
    match put_at {
        Some(path) => format!("; install the CA certificate at {}", path.display()),
        None => "; add the CA certificate to this node's configuration".to_owned(),
    }
}

impl RegistryError {
    /// Returns the login that the message recommends, if any.
    #[must_use]
    pub fn remedy(&self) -> Option<Remedy> {
        match self {
            Self::Denied { host, .. } if host != CLUSTER => Some(login_remedy(host)),
            Self::BadCredentials { host, .. } => Some(login_remedy(host)),
            Self::MirrorDenied { mirror, .. } => Some(cluster_login(mirror)),
            _ => None,
        }
    }

    /// Adapts the error to a login, for which logging in is no remedy.
    pub(crate) fn during_login(self) -> Self {
        match self {
            Self::BadCredentials { host, reason } => Self::LoginRefused { host, reason },
            other => other,
        }
    }

    /// The reason given when the SSRF policy blocks a redirect or token server.
    pub(super) const BLOCKED_ADDRESS: &'static str = "which is this machine, a link-local address or a container; only a local registry may \
         refer to such addresses, and in a build it must also have credentials or be configured";

    /// Classifies an HTTP client error.
    pub(super) fn transport(host: &str, put_at: Option<PathBuf>, error: &reqwest::Error) -> Self {
        let host = host.to_owned();
        for cause in causes(error) {
            if let Some(tls) = cause.downcast_ref::<rustls::Error>() {
                return Self::tls(host, put_at, tls);
            }
            if let Some(BlockedHost(to)) = cause.downcast_ref::<BlockedHost>() {
                return Self::UnsafeRedirect {
                    host,
                    to: to.clone(),
                    reason: Self::BLOCKED_ADDRESS,
                };
            }
            let io = cause.downcast_ref::<io::Error>().map(io::Error::kind);
            match io {
                Some(io::ErrorKind::ConnectionRefused) => return Self::Refused { host },
                Some(io::ErrorKind::NetworkUnreachable | io::ErrorKind::HostUnreachable) => {
                    return Self::Unreachable { host, reason: reason(cause) };
                }
                _ => {}
            }
            // hyper-util does not expose its error kinds, but this message is stable.
            let text = cause.to_string();
            if let Some(reason) = text.strip_prefix("failed to lookup address information: ") {
                return Self::Dns { host, reason: reason.to_lowercase() };
            }
        }
        if error.is_timeout() {
            let limit =
                if error.is_connect() { client::CONNECT_TIMEOUT } else { client::READ_TIMEOUT };
            return Self::Timeout { host, seconds: limit.as_secs() };
        }
        Self::Broken { host, reason: causes(error).last().map(reason).unwrap_or_default() }
    }

    /// Creates the error for a name that is valid in an image reference but not as a host, such as
    /// `1.2.3.999`.
    pub(super) fn address(host: &str, error: impl ToString) -> Self {
        Self::Dns { host: host.to_owned(), reason: error.to_string() }
    }

    fn tls(host: String, put_at: Option<PathBuf>, error: &rustls::Error) -> Self {
        use rustls::{CertificateError, Error, InvalidMessage};
        match error {
            Error::InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::BadSignature,
            ) => Self::UnknownAuthority { host, put_at },
            Error::InvalidCertificate(reason) if is_authority(reason) => {
                Self::UnknownAuthority { host, put_at }
            }
            Error::InvalidCertificate(reason) => {
                Self::Certificate { host, reason: excerpt(&reason.to_string()) }
            }
            Error::InvalidMessage(InvalidMessage::InvalidContentType) => Self::PlainHttp { host },
            other => Self::Broken { host, reason: other.to_string() },
        }
    }

    /// Returns whether a retry could succeed.
    pub(crate) const fn is_transient(&self) -> bool {
        match self {
            Self::Timeout { .. }
            | Self::Broken { .. }
            | Self::Refused { .. }
            | Self::Unreachable { .. } => true,
            Self::Status { status, .. } => is_transient_status(*status),
            _ => false,
        }
    }

    /// Returns whether another login could succeed.
    pub(super) const fn is_denial(&self) -> bool {
        matches!(self, Self::Denied { .. } | Self::BadCredentials { .. })
    }

    /// Returns whether the request body was too large (HTTP 413).
    pub(super) const fn is_too_large(&self) -> bool {
        matches!(self, Self::Status { status: 413, .. })
    }

    /// Returns whether the registry is unreachable or failing temporarily, so that the error says
    /// nothing about the image.
    pub(crate) const fn is_unavailable(&self) -> bool {
        self.is_transient() || matches!(self, Self::Dns { .. } | Self::MirrorDenied { .. })
    }

    /// Returns whether no connection could be made. This is final for a first request but is
    /// retried during a transfer.
    pub(super) const fn is_connect_failure(&self) -> bool {
        matches!(self, Self::Refused { .. } | Self::Unreachable { .. })
    }

    /// Returns the delay that the registry requested with `Retry-After`.
    pub(crate) const fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Status { retry_after, .. } => *retry_after,
            _ => None,
        }
    }

    /// Returns whether the TLS handshake may have failed. A plain HTTP server either responds in
    /// plain text or closes the connection.
    pub(super) const fn is_tls_error(&self) -> bool {
        matches!(self, Self::PlainHttp { .. } | Self::Broken { .. }) || self.is_certificate_error()
    }

    /// Returns whether the server's certificate was rejected.
    pub(super) const fn is_certificate_error(&self) -> bool {
        matches!(self, Self::UnknownAuthority { .. } | Self::Certificate { .. })
    }
}

/// Returns whether an HTTP status indicates a temporary failure.
pub(super) const fn is_transient_status(status: u16) -> bool {
    matches!(status, 408 | 429 | 500 | 502..=504)
}

/// Returns the lower-case error message without its `(os error N)` suffix.
fn reason(error: &(dyn Error + 'static)) -> String {
    let text = error.to_string();
    text.split(" (os error").next().unwrap_or_default().to_lowercase()
}

/// Iterates over an error and its causes, outermost first. Unwraps `io::Error`, whose `source`
/// skips the wrapped error.
fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |cause: &&'a (dyn Error + 'static)| {
        let cause: &'a (dyn Error + 'static) = *cause;
        let wrapped = cause.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        match wrapped {
            Some(inner) => Some(inner as &(dyn Error + 'static)),
            None => cause.source(),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denied_access_states_the_login_that_it_quotes() {
        let denied = |host: &str| RegistryError::Denied {
            host: host.to_owned(),
            repository: "app".to_owned(),
            reason: String::new(),
        };

        let remedy = denied("hub").remedy().unwrap();
        let advice = format!("\"ctl login hub\"{}", remedy.command_note);
        assert_eq!(remedy.command, "ctl login hub");
        assert!(denied("hub").to_string().ends_with(&advice));
        assert_eq!(denied(CLUSTER).remedy(), None);
    }

    #[test]
    fn refused_login_does_not_recommend_a_login() {
        let error = RegistryError::BadCredentials { host: "hub".to_owned(), reason: String::new() };
        assert!(error.to_string().contains("ctl login hub"));

        let message = error.during_login().to_string();
        assert_eq!(message, "registry hub refused the user name and password");
    }

    #[test]
    fn errors_include_remedy() {
        let denied = |host: &str| {
            let (host, repository) = (host.to_owned(), "app".to_owned());
            RegistryError::Denied { host, repository, reason: String::new() }.to_string()
        };
        assert!(denied("cluster").ends_with("push from a manager"));
        assert!(denied("registry.lan").contains("ctl login registry.lan"));
        let busy = RegistryError::Status {
            host: "registry.lan".to_owned(),
            what: "a request".to_owned(),
            status: 429,
            reason: String::new(),
            retry_after: Some(Duration::from_secs(3600)),
        };
        assert!(busy.to_string().ends_with("retry after 3600 s"), "{busy}");
    }
}
