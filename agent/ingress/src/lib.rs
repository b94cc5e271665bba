//! HTTP and HTTPS reverse proxy.
