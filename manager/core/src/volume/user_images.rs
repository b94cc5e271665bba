//! Remembers in a volume's record which images its services run, so that a deploy after their removal
//! can keep the image that has written the data.

use shoal_proto::spec::image_name::without_digest;
use shoal_proto::v1::ImageOrigin;

use crate::store::{Store, Volume};

/// Copies the image of each current user into the record.
pub(super) fn observe(store: &Store, volume: &mut Volume) {
    let services = volume.services().filter_map(|name| store.service_by_name(name));
    for service in Vec::from_iter(services) {
        let (image, origin) = (service.image(), service.spec.task().image_origin());
        // An image that was created in the cluster does not outlive its services.
        let is_retrievable = image.contains('@') && origin != ImageOrigin::Local;

        for user in &mut volume.users {
            // After a rename, the former name must not lead back to an older image of the same tag.
            let is_superseded = user.former && without_digest(&user.image) == without_digest(image);
            if user.service == service.spec.name || is_superseded {
                user.image = if is_retrievable { image.to_owned() } else { String::new() };
                user.private_image = is_retrievable && origin == ImageOrigin::Private;
            }
        }
    }
}
