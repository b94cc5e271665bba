//! Finds the route for a host and path.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use http::{HeaderName, HeaderValue, header};
use shoal_proto::spec::route::is_hop_by_hop;

use super::basic_auth::BasicAuth;
use super::rejection::Rejection;
use super::stats::Counters;
use super::{ConfigError, Route, path};

/// A route, with its options parsed.
pub(super) struct ActiveRoute {
    pub(super) config: Route,
    pub(super) response_headers: Vec<(HeaderName, HeaderValue)>,
    pub(super) basic_auth: Option<BasicAuth>,
    pub(super) counters: Arc<Counters>,
    /// The lenient form of the prefix, if the route restricts access.
    protected_prefix: Option<String>,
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
        let is_protected = config.basic_auth.is_some() || !config.allow.is_empty();
        Ok(Self {
            response_headers: config
                .response_headers
                .iter()
                .map(parse)
                .collect::<Result<_, _>>()?,
            basic_auth: config.basic_auth.as_deref().map(BasicAuth::new),
            protected_prefix: path::lenient(&config.path).filter(|_| is_protected),
            counters,
            config,
        })
    }

    /// Returns the prefix without a trailing slash. It is empty for `/`.
    pub(super) fn prefix(&self) -> &str {
        self.config.path.trim_end_matches('/')
    }
}

/// The routes of each host, longest prefix first.
#[derive(Default)]
pub(super) struct RouteTable(HashMap<String, Vec<Arc<ActiveRoute>>>);

impl RouteTable {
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

    /// Returns the route with the longest matching prefix. Rejects a path that a task could resolve
    /// to a place outside that prefix, or inside a longer, protected prefix.
    pub(super) fn find(&self, host: &str, path: &str) -> Result<&Arc<ActiveRoute>, Rejection> {
        let routes = find_host(&self.0, host).ok_or(Rejection::NoRoute)?;
        if let [only] = routes.as_slice()
            && only.prefix().is_empty()
        {
            return Ok(only);
        }
        let interpretations = path::interpretations(path).ok_or(Rejection::AmbiguousPath)?;
        for route in routes {
            if path::strip_prefix(path, route.prefix()).is_some() {
                return Ok(route);
            }
            if let Some(prefix) = &route.protected_prefix
                && interpretations.iter().any(|other| path::strip_prefix(other, prefix).is_some())
            {
                return Err(Rejection::AmbiguousPath);
            }
        }
        Err(Rejection::NoRoute)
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
