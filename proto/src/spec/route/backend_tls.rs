//! Validation of the settings for TLS between the ingress and tasks.

use std::net::IpAddr;

use super::{RouteError, check_host, require};
use crate::protocol::stable_hash;
use crate::v1::{BackendTls, HttpRoute, PayloadKind, PayloadReference};

impl BackendTls {
    /// Returns the name to request and to verify. `host` is the default, without its wildcard.
    #[must_use]
    pub fn name<'a>(&'a self, host: &'a str) -> &'a str {
        if self.server_name.is_empty() { host.trim_start_matches("*.") } else { &self.server_name }
    }

    /// Returns whether certificates are verified with the CAs of the operating system.
    #[must_use]
    pub fn uses_system_roots(&self) -> bool {
        !self.unverified && self.ca.is_none()
    }

    /// Validates the settings, which a compose file has under `field`.
    ///
    /// # Errors
    ///
    /// Returns the first invalid value.
    pub fn check(&self, field: &'static str) -> Result<(), RouteError> {
        let name = &self.server_name;
        // Service names may have underscores.
        let is_name = !name.starts_with('*') && check_host(&name.replace('_', "a")).is_ok();
        let is_valid = name.is_empty() || is_name || name.parse::<IpAddr>().is_ok();
        require(is_valid, field, name, "a DNS name or an IP address as the server_name")?;
        let Some(ca) = &self.ca else { return Ok(()) };
        require(!self.unverified, field, &ca.name, "no CA together with verify: false")?;
        let is_file = [PayloadKind::Secret, PayloadKind::Config].map(i32::from).contains(&ca.kind);
        require(is_file, field, &ca.name, "a secret or a config as the CA")
    }
}

impl HttpRoute {
    /// Returns the secret or config with which the tasks' certificate is verified.
    #[must_use]
    pub fn backend_ca(&self) -> Option<&PayloadReference> {
        self.backend_tls.as_ref()?.ca.as_ref()
    }

    /// Returns the route's key in [`crate::v1::RoutedPort::tls_checks`], if nodes test its port.
    /// A test handshake makes a plain server log an error, so routes without TLS to their tasks are
    /// tested only on ports such as 443 and 8443.
    #[must_use]
    pub fn tls_check_key(&self) -> Option<String> {
        let port = self.target_port()?;
        let Some(tls) = &self.backend_tls else {
            return (port % 1000 == 443).then(|| "plain".to_owned());
        };
        let ca = self.backend_ca().map_or("", |ca| &ca.payload_id);
        let settings = format!("{} {} {ca}", tls.name(&self.host), tls.unverified);
        Some(format!("{:x}", stable_hash(settings)))
    }

    pub(super) fn check_backend_tls(&self) -> Result<(), RouteError> {
        let Some(tls) = &self.backend_tls else { return Ok(()) };
        let expected = "no redirect on a route with backend_tls";
        require(self.redirect.is_empty(), "redirect", &self.redirect, expected)?;
        let has_name = tls.unverified || !tls.server_name.is_empty() || !self.host.starts_with('*');
        require(has_name, "backend_tls", &self.host, "a server_name for a wildcard host")?;
        tls.check("backend_tls")
    }
}
