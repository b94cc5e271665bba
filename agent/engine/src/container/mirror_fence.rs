//! Ties a container to the DRBD devices of its mirrored volumes
//! (docs/internals/mirrors.md#fencing).

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use anyhow::Context as _;
use nix::sys::stat::{major, minor};
use shoal_mirror::drbd::{DRBD_MAJOR, STATUS_FILE};
use shoal_proto::v1::{ContainerSpec, MountType};
use shoal_proto::volume::mirror::FREEZE_DELAY;
use shoal_runtime::MirrorDevices;

use crate::node::Node;
use crate::span;

/// Interval between checks of a suspended device.
const RESUME_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Starts the watchdog of a created container, if it mounts a mirror. Waits while a device is
/// suspended, because the start of a frozen container would time out.
pub(super) async fn watch(node: &Node, id: &str, spec: &ContainerSpec) -> anyhow::Result<()> {
    let volumes = spec.mounts.iter().filter(|mount| mount.r#type() == MountType::Volume);
    let mut names = Vec::from_iter(volumes.map(|mount| mount.source.clone()));
    names.retain(|name| is_mirrored(node, name));
    if names.is_empty() {
        return Ok(());
    }
    let owned = node.clone();
    let find = move || -> anyhow::Result<Vec<u32>> {
        names.iter().map(|name| device_minor(&owned, name)).collect()
    };
    let minors = span::spawn_blocking(find).await??;
    let devices =
        MirrorDevices { status_file: STATUS_FILE.into(), minors, grace_period: FREEZE_DELAY };
    while devices.is_suspended() {
        tokio::time::sleep(RESUME_POLL_INTERVAL).await;
    }
    let (runtime, id) = (node.runtime.clone(), id.to_owned());
    Ok(span::spawn_blocking(move || runtime.watch_mirrors(&id, &devices)).await??)
}

fn is_mirrored(node: &Node, name: &str) -> bool {
    let assigned = node.statuses.assignments();
    assigned.volumes.values().any(|record| {
        record.mirror.is_some() && record.name == name && record.node_id == node.id.to_string()
    })
}

fn device_minor(node: &Node, name: &str) -> anyhow::Result<u32> {
    let device = fs::metadata(node.volumes.path(name)).ok().map(|found| found.dev());
    let device = device.filter(|device| major(*device) == u64::from(DRBD_MAJOR));
    device
        .and_then(|device| u32::try_from(minor(device)).ok())
        .with_context(|| format!("the mirror of volume {name} is not mounted on this node"))
}
