//! Computes the disk space used by images, containers, volumes and the build cache.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_proto::v1::{
    ContainerSummary, DiskUsageResponse, ImageLayer, ImageUsage, InspectImageRequest,
    ListContainersRequest, ListImagesRequest, ListVolumesRequest, UsageTotal,
};

use super::containers::is_stopped;
use super::{ContainerOps, ImageOps, OpError, VolumeOps, builds};
use crate::Caller;
use crate::standalone::StandaloneContainers;

/// How long to wait for the managers to say which images they need. A prune fails without them.
const MANAGER_TIMEOUT: Duration = Duration::from_secs(2);

/// Measures the disk usage of the node that `ops` belongs to.
///
/// # Errors
/// Fails if the images, the volumes or the build cache cannot be listed.
pub(crate) async fn disk_usage(
    ops: &ContainerOps,
    caller: Caller,
) -> Result<DiskUsageResponse, OpError> {
    let request = ListContainersRequest { all: true, sizes: true, ..Default::default() };
    let containers = ops.list_containers(request, caller.clone()).await?.containers;
    let volume_ops = VolumeOps::new(ops.standalone.clone());
    let volumes = volume_ops
        .list_volumes(ListVolumesRequest { sizes: true, ..Default::default() }, caller)
        .await?
        .volumes;
    let (images, image_total) = image_usage(&ops.standalone, &containers).await?;
    let build_cache = builds::cache_entries(ops.standalone.node()).await?;

    let size = |container: &ContainerSummary| container.size_rw.unwrap_or(0);
    let mut container_total =
        total(&containers, |container| (!is_stopped(container), size(container)));
    // A prune leaves the containers of tasks alone.
    let is_pruned =
        |container: &&ContainerSummary| is_stopped(container) && container.task_id.is_empty();
    container_total.reclaimable_bytes = containers.iter().filter(is_pruned).map(size).sum();

    let mut volume_total = total(&volumes, |volume| (!volume.used_by.is_empty(), volume.size));
    let copies = ops.standalone.node().local_copies.size().await;
    volume_total.size_bytes += copies;
    volume_total.reclaimable_bytes += copies;
    let mut build_cache_total = total(&build_cache, |entry| (entry.in_use, entry.size_bytes));
    // Entries in use already count toward the images.
    build_cache_total.size_bytes = build_cache_total.reclaimable_bytes;
    Ok(DiskUsageResponse {
        images,
        containers,
        volumes,
        build_cache,
        image_total: Some(image_total),
        container_total: Some(container_total),
        volume_total: Some(volume_total),
        build_cache_total: Some(build_cache_total),
    })
}

/// Sums up `objects`. `measure` returns whether an object is in use, and its size in bytes.
fn total<T>(objects: &[T], measure: impl Fn(&T) -> (bool, u64)) -> UsageTotal {
    let mut total = UsageTotal::default();
    for (is_active, bytes) in objects.iter().map(measure) {
        total.count += 1;
        total.size_bytes += bytes;
        if is_active {
            total.active += 1;
        } else {
            total.reclaimable_bytes += bytes;
        }
    }
    total
}

/// Returns the usage of each image, with the number of its `containers`, and the total.
pub(super) async fn image_usage(
    standalone: &StandaloneContainers,
    containers: &[ContainerSummary],
) -> Result<(Vec<ImageUsage>, UsageTotal), OpError> {
    let prunable = tokio::time::timeout(MANAGER_TIMEOUT, standalone.node().images.prunable()).await;
    let prunable: BTreeSet<String> =
        prunable.into_iter().flatten().flatten().map(|id| id.to_string()).collect();

    let ops = ImageOps::new(standalone.clone());
    let images = ops.list_images(ListImagesRequest::default()).await?.images;
    let mut layers = Layers::default();
    for image in &images {
        // An image that was removed since it was listed uses no space.
        if let Ok(details) =
            ops.inspect_image(InspectImageRequest { image: image.id.clone() }).await
        {
            layers.add(&image.id, details.layers);
        }
    }
    let (mut usage, mut unused) = (Vec::new(), BTreeSet::new());
    for image in images {
        let users = containers.iter().filter(|container| container.image_id == image.id).count();
        if users == 0 {
            unused.insert(image.id.clone());
        }
        usage.push(ImageUsage {
            shared_bytes: layers.size(|ids| ids.len() > 1 && ids.contains(&image.id)),
            unique_bytes: layers.size(|ids| ids.len() == 1 && ids.contains(&image.id)),
            containers: users as u64,
            image: Some(image),
        });
    }
    let total = UsageTotal {
        count: usage.len() as u64,
        active: (usage.len() - unused.len()) as u64,
        size_bytes: layers.on_disk(|_| true),
        reclaimable_bytes: layers.on_disk(|ids| ids.is_subset(&prunable)),
    };
    Ok((usage, total))
}

/// Maps each layer's diff ID to the layer and the IDs of the images that use it.
#[derive(Default)]
struct Layers(BTreeMap<String, (ImageLayer, BTreeSet<String>)>);

impl Layers {
    fn add(&mut self, image: &str, layers: impl IntoIterator<Item = ImageLayer>) {
        for layer in layers {
            let (known, images) = self.0.entry(layer.diff_id.clone()).or_default();
            *known = layer;
            images.insert(image.to_owned());
        }
    }

    fn matching(
        &self,
        predicate: impl Fn(&BTreeSet<String>) -> bool,
    ) -> impl Iterator<Item = &ImageLayer> {
        self.0.values().filter(move |(_, images)| predicate(images)).map(|(layer, _)| layer)
    }

    /// Returns the disk usage in bytes, including archives, of the layers whose image set satisfies
    /// `predicate`.
    fn on_disk(&self, predicate: impl Fn(&BTreeSet<String>) -> bool) -> u64 {
        self.matching(predicate).map(|layer| layer.disk_bytes).sum()
    }

    /// Returns the total file size in bytes of the layers whose image set satisfies `predicate`.
    fn size(&self, predicate: impl Fn(&BTreeSet<String>) -> bool) -> u64 {
        self.matching(predicate).map(|layer| layer.size).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_layer_counts_once() {
        let mut layers = Layers::default();
        let add = |layers: &mut Layers, image: &str, own: &[(&str, u64)]| {
            layers.add(
                image,
                own.iter().map(|(digest, size)| ImageLayer {
                    diff_id: (*digest).to_owned(),
                    size: *size,
                    disk_bytes: 2 * size,
                }),
            );
        };
        add(&mut layers, "app", &[("base", 100), ("app", 10)]);
        add(&mut layers, "db", &[("base", 100), ("db", 7)]);
        assert_eq!((layers.size(|_| true), layers.on_disk(|_| true)), (117, 234));
        assert_eq!(layers.size(|images| images.len() == 1 && images.contains("db")), 7);
        let unused = BTreeSet::from(["db".to_owned()]);
        assert_eq!(layers.size(|images| images.is_subset(&unused)), 7, "the base is still needed");
    }
}
