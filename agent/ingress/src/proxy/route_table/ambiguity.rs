//! Decides whether a task could read a path as one that its route must not serve
//! (docs/internals/ingress.md#matching-paths).

use std::cell::LazyCell;

use super::ActiveRoute;
use crate::proxy::{RateLimit, Route, path};

/// Returns whether `other` makes a check that a request through `taken` does not get.
fn is_stricter(other: &Route, taken: &Route) -> bool {
    fn adds<T: PartialEq>(other: &Option<T>, taken: &Option<T>) -> bool {
        other.is_some() && other != taken
    }
    adds(&other.basic_auth, &taken.basic_auth)
        || adds(&other.forward_auth, &taken.forward_auth)
        || (!other.allow.is_empty() && other.allow != taken.allow)
}

/// Returns whether a request for `path`, which matches `taken`, could evade the checks of another
/// route or reach a path that no route publishes. `routes` are in the order of their precedence.
pub(super) fn is_ambiguous<'a>(
    path: &str,
    taken: &ActiveRoute,
    routes: impl Iterator<Item = &'a ActiveRoute> + Clone,
) -> bool {
    let config = &taken.config;
    if config.redirect.is_some() {
        return false;
    }

    let ascends = LazyCell::new(|| path::may_ascend(path));
    // The auth service may have rules for paths, and may read this one differently from the task.
    if config.forward_auth.is_some() && *ascends {
        return true;
    }

    let may_leave = !taken.prefix().is_empty() && !config.strip_prefix && *ascends;
    let mut stricter =
        within_reach(path, taken, routes.clone(), |other| is_stricter(other, config));
    if !may_leave && stricter.next().is_none() {
        return false;
    }
    let is_permitted = |reading: &String| permits(taken, reading, routes.clone());
    !readings(path, taken).is_some_and(|readings| readings.iter().all(is_permitted))
}

/// Returns the rate limits of other routes that a request for `path` could evade. Such a request
/// counts against them, so it need not be refused.
pub(super) fn evaded_limits<'a>(
    path: &str,
    taken: &ActiveRoute,
    routes: impl Iterator<Item = &'a ActiveRoute>,
) -> Vec<RateLimit> {
    let readings = LazyCell::new(|| readings(path, taken));
    let is_entered = |other: &&ActiveRoute| {
        let enters =
            |reading: &String| path::has_prefix(&path::fold(reading), &other.folded_prefix);
        readings.as_ref().is_none_or(|readings| readings.iter().any(enters))
    };
    let limited = within_reach(path, taken, routes, |other| other.rate_limit.is_some());
    limited.filter(is_entered).filter_map(|other| other.config.rate_limit).collect()
}

/// Returns the selected routes before `taken` that a reading of `path` might fall under. This is
/// much cheaper than computing the readings, and errs toward including a route.
fn within_reach<'a>(
    path: &str,
    taken: &ActiveRoute,
    routes: impl Iterator<Item = &'a ActiveRoute>,
    is_selected: impl Fn(&Route) -> bool,
) -> impl Iterator<Item = &'a ActiveRoute> {
    let ascends = LazyCell::new(move || path::may_ascend(path));
    let vocabulary = LazyCell::new(move || path::vocabulary(path));
    routes.take_while(move |other| !std::ptr::eq(*other, taken)).filter(move |other| {
        let is_used =
            |name: &str| vocabulary.binary_search_by(|word| word.as_str().cmp(name)).is_ok();
        is_selected(&other.config)
            && (*ascends || !path::diverges(path, &other.folded_prefix))
            && path::segments(&other.folded_prefix).all(is_used)
    })
}

/// Returns the paths that a task of `taken` could read `path` as, unless they are too many.
fn readings(path: &str, taken: &ActiveRoute) -> Option<Vec<String>> {
    // A task resolves only the part of the path that it receives.
    let (stripped, sent) =
        path.split_at(if taken.config.strip_prefix { taken.prefix().len() } else { 0 });
    Some(path::readings(sent)?.iter().map(|reading| format!("{stripped}{reading}")).collect())
}

/// Returns whether a client that passes the checks of `taken` could also request `reading` from the
/// same tasks directly.
fn permits<'a>(
    taken: &ActiveRoute,
    reading: &str,
    routes: impl Iterator<Item = &'a ActiveRoute>,
) -> bool {
    let folded = path::fold(reading);
    let config = &taken.config;
    for route in routes {
        let other = &route.config;
        if is_stricter(other, config) && path::has_prefix(&folded, &route.folded_prefix) {
            return false;
        }
        let has_same_target = other.redirect.is_none()
            && (&other.service, other.port) == (&config.service, config.port);
        if has_same_target && path::has_prefix(reading, route.prefix()) {
            return true;
        }
    }
    false
}
