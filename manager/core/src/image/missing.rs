//! Refuses a return to an image that was created in the cluster and that no node has any more. The
//! other services would change, and the rollout would then wait for that image forever.

use shoal_proto::v1::{ImageOrigin, ServiceSpec};

use super::locations::ContentKey;
use crate::store::{Change, Changes, Object, Store};

/// Returns whether it is certain that no connected node has a manifest or index.
pub type IsMissing<'a> = &'a dyn Fn(ContentKey) -> bool;

/// Error returned when a service would get an image that it cannot start.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "no reachable node has the image of service {service}, so nothing was changed; choose another \
     revision, deploy that version again to build it, or load or pull {image}"
)]
pub struct MissingImage {
    /// The service's full name.
    pub service: String,
    /// The image's name and digest.
    pub image: String,
}

/// Checks the images that `changes` give to services.
///
/// # Errors
/// Fails like [`check_specs`].
pub fn check_changes(
    store: &Store,
    changes: &Changes,
    is_missing: IsMissing<'_>,
) -> Result<(), MissingImage> {
    let specs = changes.as_slice().iter().filter_map(|change| match change {
        Change::Put { object: Object::Service(service), .. } if !service.removing => {
            Some(&*service.spec)
        }
        _ => None,
    });
    check_specs(store, specs, is_missing)
}

/// Checks the images of `specs`, except those that their services already have.
///
/// # Errors
/// Fails if an image that does not come from a registry is missing.
pub fn check_specs<'a>(
    store: &Store,
    specs: impl Iterator<Item = &'a ServiceSpec>,
    is_missing: IsMissing<'_>,
) -> Result<(), MissingImage> {
    for spec in specs.filter(|spec| spec.task().image_origin() == ImageOrigin::Local) {
        let image = &spec.task().container().image;
        let current = store.service_by_name(&spec.name);
        let is_unchanged = current.is_some_and(|service| service.image() == image.as_str());
        let key = image.split_once('@').and_then(|(_, digest)| ContentKey::from_digest(digest));

        if !is_unchanged && key.is_some_and(is_missing) {
            return Err(MissingImage { service: spec.name.clone(), image: image.clone() });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::deploy::create_service;
    use crate::testing::{Cluster, service_spec};

    fn spec(letter: &str, origin: ImageOrigin) -> ServiceSpec {
        let mut spec = service_spec("web", 1);
        let task = spec.task.get_or_insert_default();
        task.set_image_origin(origin);
        task.container.get_or_insert_default().image = format!("app@sha256:{}", letter.repeat(64));
        spec
    }

    #[test]
    fn refuses_only_a_change_to_a_missing_local_image() {
        let mut cluster = Cluster::default();
        let current = spec("a", ImageOrigin::Local);
        cluster
            .commit(|store, context, changes| create_service(store, current, context, changes))
            .unwrap();

        for (letter, origin, is_missing, is_refused) in [
            ("b", ImageOrigin::Local, true, true),
            ("b", ImageOrigin::Local, false, false),
            ("b", ImageOrigin::Registry, true, false),
            ("a", ImageOrigin::Local, true, false),
        ] {
            let specs = [spec(letter, origin)];
            let checked = check_specs(&cluster.store, specs.iter(), &|_| is_missing);
            assert_eq!(checked.is_err(), is_refused, "{letter}, {origin:?}, {is_missing}");
        }
    }
}
