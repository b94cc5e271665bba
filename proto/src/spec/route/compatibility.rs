//! Tells the route options of protocol version 9 from those that were added later.

use crate::v1::{HttpRoute, ServiceFrontend};

impl HttpRoute {
    /// Keeps the fields of protocol version 9, and takes all other fields from `other`.
    #[must_use]
    pub fn with_new_options_of(self, other: Self) -> Self {
        Self {
            host: self.host,
            path: self.path,
            port: self.port,
            tls: self.tls,
            certificate: self.certificate,
            key: self.key,
            http2: self.http2,
            strip_prefix: self.strip_prefix,
            redirect: self.redirect,
            redirect_status: self.redirect_status,
            headers: self.headers,
            basic_auth: self.basic_auth,
            allow: self.allow,
            max_body: self.max_body,
            response_timeout: self.response_timeout,
            idle_timeout: self.idle_timeout,
            hold_timeout: self.hold_timeout,
            drain_timeout: self.drain_timeout,
            sticky_cookie: self.sticky_cookie,
            access_log: self.access_log,
            ..other
        }
    }
}

impl ServiceFrontend {
    /// Returns the service's routes. A leader of release 0.2 may send them in `current_routes`.
    #[must_use]
    pub fn http_routes(&self) -> &[HttpRoute] {
        if self.current_routes.is_empty() { &self.routes } else { &self.current_routes }
    }

    /// Returns the routes with the ports on which the tasks of `spec_version` get their requests.
    #[must_use]
    pub fn routes_to(&self, spec_version: u64) -> &[HttpRoute] {
        match self.former_routes.iter().find(|former| former.spec_version == spec_version) {
            Some(former) => &former.routes,
            None => &self.routes,
        }
    }
}
