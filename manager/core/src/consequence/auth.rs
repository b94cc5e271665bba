//! Finds the routes that lose their auth service, and then admit nobody.

#[cfg(test)]
mod tests;

use shoal_proto::v1::RunState;

use super::{Kind, Review, remaining};
use crate::ingress;
use crate::rules::revision::replicas;
use crate::store::{Service, Store};

pub(super) fn detect(review: &mut Review<'_>) {
    let Review { before, after, .. } = *review;
    for (auth, _) in review.services().into_iter().filter(|(old, _)| is_serving(before, old)) {
        let users = before.possible_auth_users(auth).into_iter();
        let users = users.filter_map(|id| after.service(id));
        for user in users.filter(|user| is_serving(after, user)) {
            check_routes(review, auth, user);
        }
    }
}

/// Reports the routes of `user` that had `auth` as their auth service, and now have none.
fn check_routes(review: &mut Review<'_>, auth: &Service, user: &Service) {
    let Review { before, after, .. } = *review;
    let kind = if user.stack == auth.stack { Kind::LockedRoute } else { Kind::AuthOutage };
    let name = &auth.spec.name;

    for route in user.routes() {
        let had_auth = before.auth_service(user, route).is_some_and(|old| old.id == auth.id);
        let has_auth = after.auth_service(user, route).is_some_and(|new| is_serving(after, new));
        if had_auth && !has_auth {
            let description = if review.may_name(user) {
                format!(
                    "stops service {name}, the auth service of {}, so that {} answers 503",
                    user.spec.name,
                    route.url(&ingress::settings(after))
                )
            } else {
                format!(
                    "stops service {name}, the auth service of other users' routes, so that they \
                     answer 503"
                )
            };
            review.add(kind, name, &description);
        }
    }
}

/// Returns whether the service is meant to have tasks. A restart does not count as a stop.
fn is_serving(store: &Store, service: &Service) -> bool {
    remaining(store, service.id).is_some()
        && service.run.state() != RunState::Stopped
        && replicas(&service.spec) != Some(0)
}
