//! Looks up a request's images. Their platforms serve to warn about the nodes that they exclude, and
//! to place volumes where their services can run. Their volumes serve the review of consequences.

use std::collections::BTreeSet;

use shoal_core::access::Policy;
use shoal_core::consequence::{ImageVolumes, images_to_inspect};
use shoal_core::deploy::{PathSurvey, images_of_writers};
use shoal_core::restore::restore_point::RestorePoint;
use shoal_core::rules::placement::image_platforms;
use shoal_core::store::{Changes, Store};
use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    ImagePlatforms, InspectRemoteImageRequest, RegistryAuth, ReplicatedMode, ServiceMode,
    ServiceSpec,
};

use super::Api;
use crate::platform_lookup::{self, stored_login};

/// Maximum number of lookups for a request, which is not yet validated. The leader's loop does
/// the rest.
const MAX_SERVICES: usize = 256;

/// A service in a request, and the registry credentials that the request has for it.
pub(super) type RequestedService<'a> = (&'a ServiceSpec, Option<RegistryAuth>);

/// The results of [`Api::look_up_images`].
#[derive(Default)]
pub(super) struct FoundImages {
    services: Vec<String>,
    images: Vec<ImagePlatforms>,
    /// The volumes of the images that the review needs.
    pub(super) volumes: ImageVolumes,
    /// The nodes on which the request's new host paths have data.
    pub(super) paths: PathSurvey,
}

impl FoundImages {
    /// Adds the platforms to the services that `changes` writes. Returns warnings for the user.
    pub(super) fn record(&self, store: &Store, changes: &mut Changes) -> Vec<String> {
        image_platforms::record(store, &self.images, changes);
        image_platforms::warnings(store, self.services.iter().map(String::as_str), changes)
    }

    /// Takes the platforms of a service's image from its record. Returns whether they must be looked
    /// up instead.
    fn add_service(&mut self, store: &Store, spec: &ServiceSpec) -> bool {
        let task = spec.task();
        let image = task.container().image.clone();
        self.services.push(spec.name.clone());

        let old = store.service_by_name(&spec.name);
        // A tag may have moved since it was looked up.
        if let Some(known) = old.and_then(|old| image_platforms::recorded(old, task))
            && !known.is_empty()
            && image.contains('@')
        {
            self.images.push(ImagePlatforms { image, platforms: known.to_vec() });
            return false;
        }
        image_platforms::can_look_up(task)
    }
}

fn image_names<'a>(specs: &[&'a ServiceSpec]) -> BTreeSet<&'a str> {
    specs.iter().copied().map(|spec| spec.task().container().image.as_str()).collect()
}

/// Returns the lookup of a service's image, with the request's credentials or else the stored ones.
fn lookup_request(
    store: &Store,
    services: &[RequestedService<'_>],
    spec: &ServiceSpec,
) -> InspectRemoteImageRequest {
    let requested = services.iter().find(|(other, _)| other.name == spec.name);
    let login = requested.and_then(|(_, login)| login.clone());
    let login = login.or_else(|| stored_login(store, store.service_by_name(&spec.name)?));
    platform_lookup::request(spec.task(), login)
}

impl Api {
    /// Looks up the platforms of the images of `services`, unless all nodes have the same platform.
    pub(super) async fn look_up_platforms(
        &self,
        services: Vec<RequestedService<'_>>,
    ) -> FoundImages {
        self.look_up(&self.shared.raft.store(), &services, Vec::new()).await
    }

    /// Works like [`Self::look_up_platforms`], and also reads the volumes that the review needs.
    /// `stack` names the stack that is deployed, if any.
    pub(super) async fn look_up_images(
        &self,
        stack: Option<&str>,
        services: Vec<RequestedService<'_>>,
    ) -> FoundImages {
        let store = self.shared.raft.store();
        let requested: Vec<&ServiceSpec> = services.iter().map(|(spec, _)| *spec).collect();
        let mut for_volumes = images_to_inspect(&store, stack, &requested);
        for_volumes.extend(images_of_writers(&store, &requested));

        let images = self.look_up(&store, &services, for_volumes);
        let (images, paths) = tokio::join!(images, self.survey_paths(&store, &requested));
        FoundImages { paths, ..images }
    }

    /// Reads the volumes of the image of the service `name`, if scaling it to `replicas` gives its
    /// data several writers.
    pub(super) async fn look_up_scaled_image(&self, name: &str, replicas: u64) -> FoundImages {
        let store = self.shared.raft.store();
        let Ok(service) = shoal_core::rules::lookup::service(&store, name) else {
            return FoundImages::default();
        };
        let mode = ServiceMode { mode: Some(Mode::Replicated(ReplicatedMode { replicas })) };
        let scaled = ServiceSpec { mode: Some(mode), ..(*service.spec).clone() };
        self.look_up(&store, &[], images_of_writers(&store, &[&scaled])).await
    }

    /// Looks up the platforms for `services` and the volumes for `for_volumes`, each image once.
    async fn look_up(
        &self,
        store: &Store,
        services: &[RequestedService<'_>],
        mut for_volumes: Vec<&ServiceSpec>,
    ) -> FoundImages {
        let mut found = FoundImages::default();
        let mut for_platforms: Vec<&ServiceSpec> = Vec::new();
        if image_platforms::are_needed(store) {
            for_platforms.extend(services.iter().map(|(spec, _)| *spec));
        }
        self.keep_permitted(store, &mut for_platforms);
        self.keep_permitted(store, &mut for_volumes);
        for_platforms.retain(|spec| found.add_service(store, spec));
        for_volumes.retain(|spec| image_platforms::can_look_up(spec.task()));

        let needs_platforms = image_names(&for_platforms);
        let needs_volumes = image_names(&for_volumes);
        let mut requests = Vec::new();
        for spec in for_platforms.iter().chain(&for_volumes) {
            let mut request = lookup_request(store, services, spec);
            request.with_volumes = needs_volumes.contains(request.reference.as_str());
            if !requests.contains(&request) {
                requests.push(request);
            }
        }

        let results = platform_lookup::inspect(&self.shared.credentials, store, requests).await;
        for (image, result) in results {
            if let Some(result) = &result
                && needs_volumes.contains(image.as_str())
            {
                found.volumes.insert(image.clone(), result.volumes.clone());
            }
            if needs_platforms.contains(image.as_str()) {
                let platforms = result.unwrap_or_default().platforms;
                found.images.push(ImagePlatforms { image, platforms });
            }
        }
        found
    }

    /// Limits the number of `specs`, and drops those whose images the user may not look up.
    fn keep_permitted(&self, store: &Store, specs: &mut Vec<&ServiceSpec>) {
        specs.truncate(MAX_SERVICES);
        if let Some(user) = self.user.as_ref().filter(|user| !user.is_admin()) {
            let policy = Policy::new(store, &user.access);
            specs.retain(|spec| policy.may_look_up_image(spec));
        }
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
