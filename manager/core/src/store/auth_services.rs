//! The links between routes and their auth services.
//!
//! An auth service is identified by its stack and its name in that stack. Its full name would not
//! do, because the stacks `a` and `a_b` can both create `a_b_c`.

use std::sync::Arc;

use imbl::OrdSet;
use shoal_proto::v1::HttpRoute;
use shoal_proto::{ServiceId, StackId};

use super::{Service, Store};

/// An auth service's short name, the user's stack unless the URL names a stack, and the user.
type Link = (String, Option<StackId>, ServiceId);

/// The services whose routes have forward authentication.
#[derive(Debug, Clone, Default)]
pub(super) struct AuthIndex(OrdSet<Link>);

fn links(user: &Service) -> impl Iterator<Item = Link> {
    user.routes().iter().filter_map(HttpRoute::auth_url).map(move |url| {
        let (name, stack) = url.service();
        let implied_stack = if stack.is_none() { user.stack } else { None };
        (name.to_owned(), implied_stack, user.id)
    })
}

impl AuthIndex {
    pub(super) fn insert(&mut self, user: &Service) {
        for link in links(user) {
            self.0.insert(link);
        }
    }

    pub(super) fn remove(&mut self, user: &Service) {
        for link in links(user) {
            self.0.remove(&link);
        }
    }
}

impl Store {
    /// Returns the auth service of a route of `user`, if it has one that exists.
    #[must_use]
    pub fn auth_service(&self, user: &Service, route: &HttpRoute) -> Option<&Arc<Service>> {
        let url = route.auth_url()?;
        let (name, stack) = url.service();
        let stack = match (stack, user.stack) {
            (Some(stack), _) => Some(self.stack_by_name(stack)?),
            (None, Some(own)) => Some(self.stack(own)?),
            (None, None) => None,
        };
        let prefix = stack.map(|stack| format!("{}_", stack.spec.name)).unwrap_or_default();
        self.service_by_name(&format!("{prefix}{name}")).filter(|found| {
            !found.removing
                && found.stack == stack.map(|stack| stack.id)
                && &*found.short_name == name
        })
    }

    /// Returns the services whose routes may name `auth`, which need not exist any more.
    pub(crate) fn possible_auth_users(&self, auth: &Service) -> Vec<ServiceId> {
        let index = &self.indexes.auth_users.0;
        let mut users = Vec::new();
        if index.is_empty() {
            return users;
        }
        let name = &*auth.short_name;
        for stack in [auth.stack, None] {
            let links = index.range((name.to_owned(), stack, ServiceId::from_bits(0))..);
            let links = links.take_while(|link| link.0 == name && link.1 == stack);
            users.extend(links.map(|link| link.2));
        }
        users
    }

    /// Returns a route without a host for each way in which proxies use `auth` as an auth service.
    pub(crate) fn auth_targets(&self, auth: &Service) -> Vec<HttpRoute> {
        let mut targets = Vec::new();
        for user in self.possible_auth_users(auth).into_iter().filter_map(|id| self.service(id)) {
            for route in user.routes() {
                if self.auth_service(user, route).is_some_and(|found| found.id == auth.id)
                    && let Some(target) =
                        route.forward_auth.as_ref().and_then(|settings| settings.target())
                    && !targets.contains(&target)
                {
                    targets.push(target);
                }
            }
        }
        targets
    }

    /// Returns whether edge nodes connect to the service, for its own clients or as an auth service.
    pub(crate) fn is_published(&self, service: &Service) -> bool {
        service.is_published() || !self.auth_targets(service).is_empty()
    }
}
