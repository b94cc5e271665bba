//! Finds the grants of a Git source that only keep deployers out of its stack.

use shoal_proto::spec::image_name;
use shoal_proto::v1::{Access, GitSourceState};

use super::image::images;
use super::missing::MAX_LISTED;
use super::source_access::without_harmless;
use super::{Denied, Grant, GrantKind, Policy};
use crate::store::{GitSource, Stack, Store};

/// Returns the grants of `source` that a deployer of its stack must have too, although nothing in the
/// deployed stack needs them. The cluster does not know the base images of builds, so an `image=` grant
/// for one is listed too.
///
/// The list is empty unless the latest commit is deployed, because another commit may need more.
#[must_use]
pub fn unused_grants(store: &Store, source: &GitSource) -> Vec<String> {
    let mut grants = without_harmless(&source.status.grants);
    let is_known = !grants.is_empty() && source.sync_state() == GitSourceState::Synced;
    let stack = store.stack_by_name(&source.status.stack).filter(|_| is_known);
    let Some(needed) = stack.and_then(|stack| needed_grants(store, source, stack)) else {
        return Vec::new();
    };

    grants.retain(|text| {
        // Only a route that is new asks for `auth=`.
        let grant = text.parse::<Grant>().ok().filter(|grant| grant.kind != GrantKind::Auth);
        grant.is_some_and(|grant| !needed.iter().any(|needed| grant.includes(needed)))
    });
    grants
}

/// Returns the grants that `source` needs to deploy `stack`, or `None` if no grants would suffice.
fn needed_grants(store: &Store, source: &GitSource, stack: &Stack) -> Option<Vec<Grant>> {
    let user = source.user();
    let access = Access { grants: Vec::new(), ..source.access() };
    let policy = Policy::new(store, &access).for_user(&user);

    let (needs, obstacle) = policy.collect_needs(MAX_LISTED, |policy| policy.check_deployed(stack));
    if obstacle.is_some() || needs.len() >= MAX_LISTED {
        return None;
    }

    // Every user may run a public image, but building one of that name needs its grant.
    let used = store.stack_services(stack.id).flat_map(|service| images(service.spec.task()));
    let tags =
        used.map(|image| Grant { kind: GrantKind::Image, pattern: image_name::repository(image) });
    Some(needs.into_iter().map(|need| need.grant).chain(tags).collect())
}

impl Policy<'_> {
    /// Checks the services, networks and volumes of `stack` as if the user wrote them again.
    fn check_deployed(&self, stack: &Stack) -> Result<(), Denied> {
        for service in self.store.stack_services(stack.id) {
            self.check_service(service)?;
        }
        for network in self.store.stack_networks(stack.id) {
            self.check_network_write(network)?;
        }
        stack.spec.volumes.iter().try_for_each(|volume| self.check_declared_volume(volume))
    }
}
