//! The client side of registries (OCI distribution-spec, "Pull" and "Push").
//!
//! A [`Session`] is one repository of one registry, reached and with its authentication known.
//! Whatever it hands out as a document has been checked against its digest; a blob's bytes are
//! checked by whoever reads them.

pub(crate) mod address;
mod auth;
mod backoff;
mod blob;
mod client;
mod config;
mod credentials;
mod documents;
mod error;
mod login;
mod mirror;
mod reach;
mod registries;
mod route;
mod session;
mod sources;
mod tls;
mod upload;

pub use config::{ClientCertificate, HostConfig, RegistryConfig};
pub use credentials::{Credentials, Logins};
pub use error::RegistryError;
pub use mirror::{Mirror, MirrorError};

pub(crate) use backoff::Backoff;
pub(crate) use documents::Fetched;
pub(crate) use reach::Reach;
pub(crate) use registries::Registries;
pub(crate) use session::Session;
pub(crate) use sources::Sources;
