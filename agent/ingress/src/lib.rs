//! HTTP and HTTPS reverse proxy.

pub mod proxy;
