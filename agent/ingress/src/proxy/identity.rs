//! The headers that tell an application who the user is. Only an auth service may set them.

use std::collections::BTreeSet;
use std::sync::Arc;

use http::request::Parts;
use http::{HeaderMap, HeaderName};
use shoal_proto::v1::HttpRoute;

use super::body::RequestBody;

/// Prefixes of the headers of oauth2-proxy, Authelia and Authentik. An application that trusts one
/// of them may also read those that its route does not list.
const WELL_KNOWN_PREFIXES: [&str; 12] = [
    "remote-email",
    "remote-groups",
    "remote-name",
    "remote-user",
    "x-auth-request-",
    "x-authentik-",
    "x-forwarded-email",
    "x-forwarded-groups",
    "x-forwarded-preferred-username",
    "x-forwarded-user",
    // These make some frameworks serve another path than the one that was checked.
    "x-original-url",
    "x-rewrite-url",
];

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
        checks.peek()?;
        let names = checks.flat_map(|auth| &auth.headers).map(|name| canonical(name));
        Some(Self(Arc::new(names.collect())))
    }

    /// Removes the identity headers in every spelling.
    pub(super) fn remove_from(&self, headers: &mut HeaderMap) {
        let is_identity = |name: &&HeaderName| {
            let name = canonical(name.as_str());
            self.0.contains(&name) || WELL_KNOWN_PREFIXES.iter().any(|one| name.starts_with(one))
        };
        let names: Vec<HeaderName> = headers.keys().filter(is_identity).cloned().collect();
        for name in names {
            headers.remove(name);
        }
    }

    /// Replaces the client's claims with the request's [`Identity`], if it has one. This must
    /// follow the removal of hop-by-hop headers, which the client chooses.
    pub(super) fn replace(&self, head: &mut Parts, body: &mut RequestBody) {
        self.remove_from(&mut head.headers);
        body.identity_headers = Some(self.clone());
        if let Some(Identity(headers)) = head.extensions.remove::<Identity>() {
            head.headers.extend(headers);
        }
    }
}
