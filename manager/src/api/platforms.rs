//! Looks up the platforms of a request's images, so that it can warn about the nodes that they
//! exclude, and place volumes where their services can run.

use shoal_core::access::Policy;
use shoal_core::operation::restore_point::RestorePoint;
use shoal_core::rules::placement::image_platforms;
use shoal_core::store::{Changes, Store};
use shoal_proto::v1::{ImagePlatforms, RegistryAuth, ServiceSpec};

use super::Api;
use crate::platform_lookup::{self, stored_login};

/// Maximum number of lookups for a request, which is not yet validated. The leader's loop does
/// the rest.
const MAX_SERVICES: usize = 256;

/// A service in a request, and the registry credentials that the request has for it.
pub(super) type RequestedService<'a> = (&'a ServiceSpec, Option<RegistryAuth>);

/// The results of [`Api::look_up_platforms`].
#[derive(Default)]
pub(super) struct FoundPlatforms {
    services: Vec<String>,
    images: Vec<ImagePlatforms>,
}

impl FoundPlatforms {
    /// Adds the results to the services that `changes` writes. Returns warnings for the user.
    pub(super) fn record(&self, store: &Store, changes: &mut Changes) -> Vec<String> {
        image_platforms::record(store, &self.images, changes);
        image_platforms::warnings(store, self.services.iter().map(String::as_str), changes)
    }
}

impl Api {
    /// Looks up the images of `services`, unless all nodes have the same platform.
    pub(super) async fn look_up_platforms(
        &self,
        mut services: Vec<RequestedService<'_>>,
    ) -> FoundPlatforms {
        let store = self.shared.raft.store();
        let mut found = FoundPlatforms::default();
        if !image_platforms::are_needed(&store) {
            return found;
        }

        services.truncate(MAX_SERVICES);
        if let Some(user) = self.user.as_ref().filter(|user| !user.is_admin()) {
            let policy = Policy::new(&store, &user.access);
            services.retain(|(spec, _)| policy.may_look_up_image(spec));
        }

        let mut requests = Vec::new();
        for (spec, login) in services {
            let task = spec.task();
            let old = store.service_by_name(&spec.name);
            let image = task.container().image.clone();
            found.services.push(spec.name.clone());
            // A tag may have moved since it was looked up.
            if let Some(known) = old.and_then(|old| image_platforms::recorded(old, task))
                && !known.is_empty()
                && image.contains('@')
            {
                found.images.push(ImagePlatforms { image, platforms: known.to_vec() });
            } else if image_platforms::can_look_up(task) {
                let login = login.or_else(|| stored_login(&store, old?));
                requests.push(platform_lookup::request(task, login));
            }
        }

        found.images.extend(platform_lookup::run(&self.shared.credentials, &store, requests).await);
        found
    }

    /// Looks up the images of a restore point. Call it after they have been restored.
    pub(super) async fn look_up_restored_platforms(&self, point: &mut RestorePoint) {
        let mut services = Vec::new();
        for spec in point.revision.snapshot.services.iter().flat_map(|service| &service.spec) {
            let old = point.store.service_by_name(&spec.name);
            services.push((spec, old.and_then(|old| stored_login(&point.store, old))));
        }
        point.image_platforms = self.look_up_platforms(services).await.images;
    }
}
