//! The registry client (OCI distribution-spec, "Pull" and "Push").
//!
//! A [`Session`] is an authenticated connection to one repository. It verifies manifests and
//! configs against their digests. Streamed blobs must be verified by the caller.

mod auth;
mod backoff;
mod blob;
mod client;
mod config;
mod credentials;
mod error;
mod guarded_client;
mod login;
mod login_fallback;
mod manifests;
mod mirror;
mod mirror_fallback;
mod pool;
mod redirect_target;
mod route_lookup;
mod session;
mod ssrf_guard;
mod tls;
mod token;
mod upload;
pub(crate) mod url_fetch;

pub use config::{ClientCertificate, HostConfig, RegistryConfig, TlsFiles};
pub use credentials::{Credentials, LoginSource, RegistryCredentials};
pub use error::RegistryError;
pub use guarded_client::GuardedClient;
pub use mirror::{Mirror, MirrorError};
pub use tls::config as tls_config;

pub(crate) use backoff::Backoff;
pub(crate) use manifests::Fetched;
pub(crate) use mirror_fallback::Sources;
pub(crate) use pool::Registries;
pub(crate) use session::Session;
pub(crate) use ssrf_guard::{BlockedHost, SsrfGuard};
