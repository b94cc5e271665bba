//! The headers that tell an application who the user is. Only an auth service may set them.

use std::collections::BTreeSet;
use std::sync::Arc;

use http::request::Parts;
use http::{HeaderMap, HeaderName};
use shoal_proto::v1::HttpRoute;

use super::body::RequestBody;

/// Prefixes of the headers of oauth2-proxy, Authelia and Authentik, which an application may read
/// although its route does not list them, and of those that select another host or path than the
/// one that was checked. Trusted proxies pass most of them on from their clients.
const CLAIM_PREFIXES: [&str; 10] = [
    "forwarded",
    "remote-email",
    "remote-groups",
    "remote-name",
    "remote-user",
    "x-auth-request-",
    "x-authentik-",
    "x-forwarded-",
    "x-original-",
    "x-rewrite-url",
];
/// Exceptions to [`CLAIM_PREFIXES`], which are accepted from trusted proxies as on other routes.
const CONNECTION_HEADERS: [&str; 2] = ["x-forwarded-for", "x-forwarded-port"];

/// The names of the identity headers of one service.
#[derive(Debug, Clone, PartialEq)]
pub struct IdentityHeaders(Arc<BTreeSet<String>>);

/// A request extension with the headers that the auth service has vouched for.
#[derive(Clone)]
pub(super) struct Identity(pub(super) HeaderMap);

/// Folds the spellings that CGI-style servers cannot tell apart.
pub(super) fn canonical(name: &str) -> String {
    let fold = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    name.chars().map(fold).collect()
}

impl IdentityHeaders {
    /// Collects the names from all routes of a service. Returns `None` if none has an auth service.
    #[must_use]
    pub fn of(routes: &[HttpRoute]) -> Option<Self> {
        let mut checks = routes.iter().filter_map(|route| route.forward_auth.as_ref()).peekable();
        // Stop if no route has an auth service.
        checks.peek()?;
        let names = checks.flat_map(|auth| &auth.headers).map(|name| canonical(name));
        Some(Self(Arc::new(names.collect())))
    }

    /// Removes the identity headers in every spelling.
    pub(super) fn remove_from(&self, headers: &mut HeaderMap) {
        let is_identity = |name: &&HeaderName| {
            let name = canonical(name.as_str());
            self.0.contains(&name)
                || (CLAIM_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
                    && !CONNECTION_HEADERS.contains(&name.as_str()))
        };
        let names: Vec<HeaderName> = headers.keys().filter(is_identity).cloned().collect();
        for name in names {
            headers.remove(name);
        }
    }

    /// Removes the client's claims from a request, and returns the request's [`Identity`]. Add it
    /// after the removal of hop-by-hop headers, which the client chooses.
    pub(super) fn strip(&self, head: &mut Parts, body: &mut RequestBody) -> Option<HeaderMap> {
        self.remove_from(&mut head.headers);
        body.identity_headers = Some(self.clone());
        head.extensions.remove::<Identity>().map(|identity| identity.0)
    }
}
