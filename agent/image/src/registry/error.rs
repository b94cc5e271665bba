//! What can go wrong between a node and a registry, told apart by what to do about it.

use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use super::client;
use super::ssrf_guard::Near;
use super::tls::is_authority;
use crate::oci::digest::Digest;
use crate::oci::reference::Reference;
use shoal_files::truncate::excerpt;
use shoal_proto::spec::image_name::CLUSTER;

/// Why a registry did not give what was asked for.
#[derive(Debug, Clone, thiserror::Error)]
#[allow(missing_docs)]
pub enum RegistryError {
    #[error("image {reference} is not in the registry {host}; check its name and tag")]
    NotFound { reference: Reference, host: String },
    #[error("registry {host} has lost the blob {digest} of {repository}; push the image again")]
    BlobNotFound { host: String, repository: String, digest: Digest },
    #[error(
        "registry {host} denies access to {repository}{}; {}",
        detail(.reason), way_in(.host)
    )]
    Denied { host: String, repository: String, reason: String },
    #[error("registry {host} refused the user name and password; log in again: {}", logins(.host))]
    BadCredentials { host: String },
    #[error(
        "{away}; its mirror {mirror} denies access, and takes the login of \"ctl login --cluster {mirror}\""
    )]
    MirrorDenied { away: Box<RegistryError>, mirror: String },
    #[error("registry {host} refuses connections; is it running and is its port right?")]
    Refused { host: String },
    #[error(
        "the name of registry {host} can't be resolved: {reason}; check the name and this host's DNS"
    )]
    Name { host: String, reason: String },
    #[error(
        "registry {host} can't be reached: {reason}; check the address and this host's network"
    )]
    Unreachable { host: String, reason: String },
    #[error(
        "registry {host} does not answer within {seconds} s; check the network and firewalls between"
    )]
    Timeout { host: String, seconds: u64 },
    #[error("the certificate of registry {host} is signed by an authority that this host does not trust{}", place(.put_at))]
    UnknownAuthority { host: String, put_at: Option<PathBuf> },
    #[error("the certificate of registry {host} is not valid: {reason}")]
    Certificate { host: String, reason: String },
    #[error(
        "registry {host} talks plain HTTP; give it TLS, or allow that in this node's /etc/shoal/agent.toml, \
         below [registries.\"{host}\"], with http = true, and restart the agent"
    )]
    PlainHttp { host: String },
    #[error("the connection to registry {host} broke: {reason}")]
    Broken { host: String, reason: String },
    #[error("registry {host} answers {status} to {what}{}{}", detail(.reason), pause(.retry_after))]
    Status {
        host: String,
        what: String,
        status: u16,
        reason: String,
        retry_after: Option<Duration>,
    },
    #[error("registry {host} sends {what} longer than the {limit} bytes allowed")]
    TooLong { host: String, what: String, limit: u64 },
    #[error(
        "registry {host} serves {what} that does not match its digest: want {want}, got {got}; it or something on the way to it serves damaged data"
    )]
    Digest { host: String, what: String, want: Digest, got: Digest },
    #[error(
        "registry {host} asks for authentication in a way that is not understood: {challenge:?}"
    )]
    Challenge { host: String, challenge: String },
    #[error("the token server {realm} of registry {host} gives no token: {reason}")]
    Token { host: String, realm: String, reason: String },
    #[error("registry {host} points to {to}, {reason}")]
    Astray { host: String, to: String, reason: &'static str },
    #[error("the certificates in {path} can't be used: {reason}")]
    CaFile { path: PathBuf, reason: String },
}

fn detail(reason: &str) -> String {
    if reason.is_empty() { String::new() } else { format!(" ({reason})") }
}

/// Each node may pull from the cluster's own registry, and managers alone may push without a login.
fn way_in(host: &str) -> String {
    match host {
        CLUSTER => "a worker can't push there: push from a manager".to_owned(),
        _ => format!("it does not exist there, or needs a login: {}", logins(host)),
    }
}

fn pause(after: &Option<Duration>) -> String {
    match after {
        Some(after) if !after.is_zero() => {
            format!("; it asks to be left alone for {} s", after.as_secs().max(1))
        }
        _ => String::new(),
    }
}

fn logins(host: &str) -> String {
    format!("\"ctl login {host}\", with --cluster for services")
}

fn place(put_at: &Option<PathBuf>) -> String {
    match put_at {
        Some(path) => format!("; put the authority's certificate at {}", path.display()),
        None => "; name the authority's certificate in this node's configuration".to_owned(),
    }
}

impl RegistryError {
    /// Why a registry may not point to what is near this node.
    pub(super) const NEAR: &'static str = "which is this machine, on its own link or a container: only a registry that is there too may do that, and in a build only one with a login or settings";

    /// Sorts what the HTTP client met.
    pub(super) fn transport(host: &str, put_at: Option<PathBuf>, error: &reqwest::Error) -> Self {
        let host = host.to_owned();
        for cause in causes(error) {
            if let Some(tls) = cause.downcast_ref::<rustls::Error>() {
                return Self::tls(host, put_at, tls);
            }
            if let Some(Near(to)) = cause.downcast_ref::<Near>() {
                return Self::Astray { host, to: to.clone(), reason: Self::NEAR };
            }
            let io = cause.downcast_ref::<io::Error>().map(io::Error::kind);
            match io {
                Some(io::ErrorKind::ConnectionRefused) => return Self::Refused { host },
                Some(io::ErrorKind::NetworkUnreachable | io::ErrorKind::HostUnreachable) => {
                    return Self::Unreachable { host, reason: reason(cause) };
                }
                _ => {}
            }
            // hyper-util keeps its kinds to itself; its words are stable.
            let text = cause.to_string();
            if let Some(reason) = text.strip_prefix("failed to lookup address information: ") {
                return Self::Name { host, reason: reason.to_lowercase() };
            }
        }
        if error.is_timeout() {
            let limit = if error.is_connect() { client::CONNECT } else { client::SILENCE };
            return Self::Timeout { host, seconds: limit.as_secs() };
        }
        Self::Broken { host, reason: causes(error).last().map(reason).unwrap_or_default() }
    }

    /// A name that fits the rules for images and not those for hosts, such as `1.2.3.999`.
    pub(super) fn address(host: &str, error: impl ToString) -> Self {
        Self::Name { host: host.to_owned(), reason: error.to_string() }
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

    /// Could the next attempt go better?
    pub(crate) const fn is_transient(&self) -> bool {
        match self {
            Self::Timeout { .. }
            | Self::Broken { .. }
            | Self::Refused { .. }
            | Self::Unreachable { .. } => true,
            Self::Status { status, .. } => is_bad_moment(*status),
            _ => false,
        }
    }

    /// Was more sent at once than it takes?
    pub(super) const fn is_too_large(&self) -> bool {
        matches!(self, Self::Status { status: 413, .. })
    }

    /// Is the registry away, or does it have a bad moment? Then it has said nothing about the image.
    pub(crate) const fn is_away(&self) -> bool {
        self.is_transient() || matches!(self, Self::Name { .. } | Self::MirrorDenied { .. })
    }

    /// Was no connection made at all? For a first request that is an answer; within a transfer it
    /// is a bad moment.
    pub(super) const fn is_absence(&self) -> bool {
        matches!(self, Self::Refused { .. } | Self::Unreachable { .. })
    }

    /// How long the registry asked to be left alone.
    pub(crate) const fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Status { retry_after, .. } => *retry_after,
            _ => None,
        }
    }

    /// Could it be that the port talks plain HTTP? Some servers say so, others hang up.
    pub(super) const fn is_about_tls(&self) -> bool {
        matches!(self, Self::PlainHttp { .. } | Self::Broken { .. }) || self.is_about_certificate()
    }

    /// Was there a certificate, and is it at fault?
    pub(super) const fn is_about_certificate(&self) -> bool {
        matches!(self, Self::UnknownAuthority { .. } | Self::Certificate { .. })
    }
}

/// Statuses that say nothing about the request itself.
pub(super) const fn is_bad_moment(status: u16) -> bool {
    matches!(status, 408 | 429 | 500 | 502..=504)
}

/// An error's words without the number that follows the operating system's.
fn reason(error: &(dyn Error + 'static)) -> String {
    let text = error.to_string();
    text.split(" (os error").next().unwrap_or_default().to_lowercase()
}

/// An error and its causes, outermost first. An `io::Error` hides the error that it wraps from
/// `source`, so it is opened.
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
    fn who_is_refused_hears_what_to_do() {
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
        assert!(busy.to_string().ends_with("left alone for 3600 s"), "{busy}");
    }
}
