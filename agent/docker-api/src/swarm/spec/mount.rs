//! Converts the mounts of a service.

use shoal_proto::v1::{self, VolumeReplicas};

pub(super) use crate::containers::mounts::Mount;
use crate::error::Result;
use crate::swarm::choice;

pub(super) fn convert(given: Mount) -> Result<v1::Mount> {
    with_data_policy(given.into_proto()?)
}

/// Applies the compose extensions for volumes. They are labels here, because Docker's CLI does not
/// send extensions.
fn with_data_policy(mut mount: v1::Mount) -> Result<v1::Mount> {
    let Some(volume) = &mount.volume else { return Ok(mount) };
    let flag = [("false", false), ("true", true)];
    let replicas = [("shared", VolumeReplicas::Shared), ("separate", VolumeReplicas::Separate)];
    for (name, value) in volume.labels.iter().filter(|(_, value)| !value.is_empty()) {
        match name.as_str() {
            "x-shoal-replicas" => mount.replicas = choice(name, value, &replicas)?.into(),
            "x-shoal-disposable" => mount.disposable = choice(name, value, &flag)?,
            "x-shoal-shared" => mount.shared_storage = choice(name, value, &flag)?,
            _ => {}
        }
    }
    Ok(mount)
}
