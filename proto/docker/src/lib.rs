//! Docker-compatible representations of Shoal's objects, for `ctl` and for a Docker API front end.
//!
//! - [`mapping`] converts container and service specs to and from Docker's JSON.
//! - [`request`] decodes JSON as dockerd does.
//! - [`inspect_json`] converts API messages to the documents that `docker inspect` prints.
//! - [`api_json`] encodes those documents exactly as dockerd does.
//! - [`Value`] holds such a document, with Go's rules for printing and JSON encoding.
//! - [`filter`] implements the `--filter` options of Docker's listings.
//! - [`event`], [`top`] and [`detach_keys`] implement the formats of those features.
//! - [`history`] lists an image's build steps.
//! - [`mount`] parses Docker's short notations for mounts.
//! - [`status`] derives the states that listings display and filters match.
//!
//! The crate is pure, which `clippy.toml` enforces. Of Shoal's crates it depends only on
//! `shoal-proto`.

pub mod api_json;
pub mod detach_keys;
pub mod event;
pub mod filter;
pub mod history;
pub mod inspect_json;
pub mod mapping;
pub mod mount;
pub mod request;
pub mod status;
mod template_value;
pub mod text;
pub mod top;

pub use template_value::{Method, Nothing, Value};
