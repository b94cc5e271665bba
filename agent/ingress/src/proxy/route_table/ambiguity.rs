//! Decides whether a task could read a path as one that its route must not serve (decision 0121).

use std::cell::LazyCell;

use super::ActiveRoute;
use crate::proxy::{Route, path};

/// Returns whether `other` makes a check that a request through `taken` does not get.
fn is_stricter(other: &Route, taken: &Route) -> bool {
    fn adds<T: PartialEq>(other: &Option<T>, taken: &Option<T>) -> bool {
        other.is_some() && other != taken
    }
    adds(&other.basic_auth, &taken.basic_auth)
        || adds(&other.forward_auth, &taken.forward_auth)
        || adds(&other.rate_limit, &taken.rate_limit)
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
    let vocabulary = LazyCell::new(|| path::vocabulary(path));
    let may_enter = |other: &ActiveRoute| {
        let is_used =
            |name: &str| vocabulary.binary_search_by(|one| one.as_str().cmp(name)).is_ok();
        is_stricter(&other.config, config)
            && (*ascends || !path::diverges(path, &other.folded_prefix))
            && path::segments(&other.folded_prefix).all(is_used)
    };
    let mut preferred = routes.clone().take_while(|other| !std::ptr::eq(*other, taken));
    if !may_leave && !preferred.any(may_enter) {
        return false;
    }
    // A task resolves only the part of the path that it receives.
    let (stripped, sent) =
        path.split_at(if config.strip_prefix { taken.prefix().len() } else { 0 });
    let is_permitted =
        |reading: &String| permits(taken, &format!("{stripped}{reading}"), routes.clone());
    !path::readings(sent).is_some_and(|readings| readings.iter().all(is_permitted))
}

/// Returns whether a client that passes the checks of `taken` could also request `reading` from the
/// same tasks directly.
fn permits<'a>(
    taken: &ActiveRoute,
    reading: &str,
    routes: impl Iterator<Item = &'a ActiveRoute>,
) -> bool {
    let (folded, config) = (path::fold(reading), &taken.config);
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
