//! The RPC layer shared by Shoal's clients and servers.
//!
//! Every request takes one path: a listener authenticates it ([`auth::Principal`]), the method
//! table authorizes and routes it ([`method::Method`]), and a handler serves it.
//!
//! This crate may depend only on `shoal-proto`, `shoal-lock` and `shoal-spawn`.

pub mod auth;
pub mod client;
pub mod containment;
pub mod dial;
pub mod framing;
pub mod identity;
pub mod limit;
pub mod listener;
pub mod method;
pub mod newer_client;
pub mod passthrough;
pub mod password;
pub mod request_failure;
pub mod sanitize;
pub mod trace;
pub mod unverified_tls;
