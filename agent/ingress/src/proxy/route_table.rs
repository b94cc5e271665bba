//! Finds the route for a host and path.

mod ambiguity;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use http::{HeaderName, HeaderValue, header};
use shoal_proto::spec::route::is_hop_by_hop;

use super::basic_auth::BasicAuth;
use super::rejection::Rejection;
use super::stats::Counters;
use super::{ConfigError, RateLimit, Route, path};

/// A route, with its options parsed.
pub(super) struct ActiveRoute {
    pub(super) config: Route,
    pub(super) response_headers: Vec<(HeaderName, HeaderValue)>,
    pub(super) basic_auth: Option<BasicAuth>,
    pub(super) counters: Arc<Counters>,
    /// The [folded](path::fold) prefix.
    folded_prefix: String,
}

impl ActiveRoute {
    fn new(config: Route, counters: Arc<Counters>) -> Result<Self, ConfigError> {
        let parse =
            |(name, value): &(String, String)| match (name.parse::<HeaderName>(), value.parse()) {
                (Ok(name), Ok(value))
                    if name != header::CONTENT_LENGTH && !is_hop_by_hop(&name) =>
                {
                    Ok((name, value))
                }
                _ => Err(ConfigError::Header(name.clone())),
            };
        Ok(Self {
            response_headers: config
                .response_headers
                .iter()
                .map(parse)
                .collect::<Result<_, _>>()?,
            basic_auth: config.basic_auth.as_deref().map(BasicAuth::new),
            folded_prefix: path::fold(&config.path),
            counters,
            config,
        })
    }

    /// Returns the prefix without a trailing slash. It is empty for `/`.
    pub(super) fn prefix(&self) -> &str {
        self.config.path.trim_end_matches('/')
    }
}

/// The result of routing a request.
pub(super) struct RouteMatch<'a> {
    pub(super) route: &'a Arc<ActiveRoute>,
    /// The limits of other routes that apply too, such as that of `/login` to `/Login`.
    pub(super) other_limits: Vec<RateLimit>,
}

/// The routes of each host, longest prefix first.
#[derive(Default)]
pub(super) struct RouteTable(HashMap<String, Vec<Arc<ActiveRoute>>>);

impl RouteTable {
    /// Replaces the routes of `host`. A route keeps its counters as long as its path stays.
    pub(super) fn set(&mut self, host: String, routes: Vec<Route>) -> Result<(), ConfigError> {
        let previous = self.0.get(&host).into_iter().flatten();
        let previous: HashMap<_, _> = previous.map(|route| (&route.config.path, route)).collect();
        let activate = |route: Route| match previous.get(&route.path) {
            Some(&old) if old.config == route => Ok(old.clone()),
            old => {
                let counters = old.map(|old| old.counters.clone()).unwrap_or_default();
                ActiveRoute::new(route, counters).map(Arc::new)
            }
        };
        let mut routes = routes.into_iter().map(activate).collect::<Result<Vec<_>, _>>()?;
        routes.sort_by_key(|route| Reverse(route.prefix().len()));
        if routes.is_empty() {
            self.0.remove(&host);
        } else {
            self.0.insert(host, routes);
        }
        Ok(())
    }

    /// Returns the host's route with the longest matching prefix, or else that of its wildcard.
    /// Rejects a path that could evade the checks of another route.
    pub(super) fn find(&self, host: &str, path: &str) -> Result<RouteMatch<'_>, Rejection> {
        let normalized = || host.trim_end_matches('.').to_ascii_lowercase();
        let exact = self.0.get(host).or_else(|| self.0.get(&normalized()));
        let wildcard = || self.0.get(&format!("*.{}", normalized().split_once('.')?.1));
        let routes = exact.into_iter().chain(std::iter::once_with(wildcard).flatten()).flatten();

        let found = routes.clone().find(|route| path::has_prefix(path, route.prefix()));
        let found = found.ok_or(Rejection::NoRoute)?;
        let routes = routes.map(|route| &**route);
        if ambiguity::is_ambiguous(path, found, routes.clone()) {
            return Err(Rejection::AmbiguousPath);
        }
        Ok(RouteMatch { route: found, other_limits: ambiguity::evaded_limits(path, found, routes) })
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &Arc<ActiveRoute>)> {
        self.0.iter().flat_map(|(host, routes)| routes.iter().map(|route| (host.as_str(), route)))
    }
}

/// Looks up `host`, or else the wildcard that covers it.
pub(super) fn find_host<'a, T>(hosts: &'a HashMap<String, T>, host: &str) -> Option<&'a T> {
    hosts.get(host).or_else(|| {
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        hosts.get(&host).or_else(|| hosts.get(&format!("*.{}", host.split_once('.')?.1)))
    })
}
