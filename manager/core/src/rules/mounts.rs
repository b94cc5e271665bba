//! Resolves a service's mounts to the names that their data has on a node.

use std::path::{Path, PathBuf};

use shoal_proto::spec::template::{self, TemplateContext};
use shoal_proto::v1::{Mount, MountType, TaskSpec, VolumeReplicas};

use crate::store::{Service, Slot, Store};

/// The slot that keeps a volume's plain name, so that a single replica can be scaled up.
pub(crate) const FIRST_SLOT: Slot = Slot(1);

pub(crate) fn of_task(spec: &TaskSpec) -> impl Iterator<Item = &Mount> {
    spec.container.iter().flat_map(|container| &container.mounts)
}

pub(crate) fn of_service(service: &Service) -> impl Iterator<Item = &Mount> {
    service.spec.task.iter().flat_map(of_task)
}

/// Returns the mount's source with templates expanded and paths normalized. Returns `None` if it
/// depends on the node or the task, in which case the operator expects new data there.
pub(crate) fn source(service: &Service, mount: &Mount, slot: Slot) -> Option<String> {
    let source = template::expand(&mount.source, &SlotContext { service, slot }).ok()?;
    match mount.r#type() {
        MountType::Bind => {
            Path::new(&source).components().collect::<PathBuf>().to_str().map(str::to_owned)
        }
        // Other names are invalid, and could be mistaken for a path or for `NAME@NODE`.
        _ => Some(source).filter(|name| !name.contains(['/', '@'])),
    }
}

/// Returns the name of the volume that `slot` mounts, which is its own if replicas have separate
/// volumes.
pub(crate) fn slot_source(
    store: &Store,
    service: &Service,
    mount: &Mount,
    slot: Slot,
) -> Option<String> {
    let name = source(service, mount, slot)?;
    let has_suffix = slot != FIRST_SLOT
        && replicas(store, service, mount) == VolumeReplicas::Separate
        && !has_slot_template(service, mount);
    Some(if has_suffix { format!("{name}.slot{slot}") } else { name })
}

/// Returns whether a template gives each slot its own source.
pub(crate) fn has_slot_template(service: &Service, mount: &Mount) -> bool {
    source(service, mount, FIRST_SLOT) != source(service, mount, Slot(2))
}

/// Returns the choice in the mount, or else the choice recorded for its volume.
pub(crate) fn replicas(store: &Store, service: &Service, mount: &Mount) -> VolumeReplicas {
    if service.is_global() {
        return VolumeReplicas::Unspecified;
    }
    if has_slot_template(service, mount) {
        return VolumeReplicas::Separate;
    }

    let recorded = || Some(store.volume_by_name(&source(service, mount, FIRST_SLOT)?)?.replicas);
    match mount.replicas() {
        VolumeReplicas::Unspecified => recorded().unwrap_or_default(),
        choice => choice,
    }
}

/// Returns whether the service's slots own data, and so are not interchangeable.
pub(crate) fn has_slot_volumes(store: &Store, service: &Service) -> bool {
    let mut local = of_service(service).filter(|mount| mount.is_node_local());
    local.any(|mount| replicas(store, service, mount) == VolumeReplicas::Separate)
}

/// Returns whether two sources are equal, or one is a path that contains the other.
pub(crate) fn overlap(source: &str, other: &str) -> bool {
    Path::new(source).starts_with(other) || Path::new(other).starts_with(source)
}

struct SlotContext<'a> {
    service: &'a Service,
    slot: Slot,
}

impl TemplateContext for SlotContext<'_> {
    type Error = &'static str;

    fn field(&self, name: &str) -> Option<String> {
        match name {
            ".Service.ID" => Some(self.service.id.to_string()),
            ".Service.Name" => Some(self.service.spec.name.clone()),
            ".Task.Slot" => Some(self.slot.to_string()),
            _ => None,
        }
    }

    fn call(&self, _: &str, _: &str) -> Result<String, Self::Error> {
        Err("functions cannot be used in mounts")
    }
}
