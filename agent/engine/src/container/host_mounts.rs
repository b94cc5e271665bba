//! Holds a container back until systemd has mounted the filesystem of each of its host paths,
//! and keeps that filesystem mounted until the container has stopped at shutdown.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use shoal_files::MountTable;
use shoal_lock::Mutex;
use shoal_proto::v1::{ContainerSpec, Mount, MountType};

use crate::host::mount_units::{MountUnit, own_service};
use crate::host::path_trace::traversed;
use crate::node::Node;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
const MAX_SETTLED_PATHS: usize = 4096;

/// A path, and whether it is a mount point.
type PathState = (PathBuf, bool);

/// The paths for which systemd need not be queried again, which keeps container starts fast.
static SETTLED: Mutex<BTreeSet<PathState>> = Mutex::new(BTreeSet::new());

/// Waits for the mounts that `spec` needs, and passes each awaited mount point to `report`.
///
/// # Errors
///
/// Returns an error if a mount has failed or was unmounted, unless `waits_for_repair` is set.
pub(crate) async fn wait(
    node: &Node,
    spec: &ContainerSpec,
    waits_for_repair: bool,
    mut report: impl FnMut(&str),
) -> anyhow::Result<()> {
    super::mirrored_volumes::wait(node, spec, waits_for_repair, &mut report).await?;
    if own_service().is_none() || spec.mounts.is_empty() {
        return Ok(());
    }
    let mut reported = String::new();
    while let Some(MountUnit { path, is_pending, .. }) = absent(node, spec).await {
        anyhow::ensure!(
            is_pending || waits_for_repair,
            "{path} is not mounted; mount it, or mark it as noauto in /etc/fstab and run \
             \"systemctl daemon-reload\""
        );
        if path != reported {
            report(&path);
            reported = path;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Returns a mount that `spec` needs and that is pending or missing. Makes the mounts that it
/// passes outlive the agent, and caches the paths as settled if none is absent.
async fn absent(node: &Node, spec: &ContainerSpec) -> Option<MountUnit> {
    let (node, mounts) = (node.clone(), spec.mounts.clone());
    let mut states = shoal_spawn::blocking(move || unsettled(&node, &mounts)).await.ok()?;
    if states.is_empty() {
        return None;
    }
    let paths: BTreeSet<PathBuf> = states.iter().map(|(path, _)| path.clone()).collect();
    for unit in MountUnit::find(&paths).await {
        if unit.is_pending || unit.is_missing {
            return Some(unit);
        }
        unit.outlive_agent().await;
        states.retain(|(path, is_mounted)| *is_mounted || path != Path::new(&unit.path));
    }

    let mut settled = SETTLED.lock();
    if settled.len() > MAX_SETTLED_PATHS {
        settled.clear();
    }
    settled.extend(states);
    None
}

/// Returns the host paths that `mounts` traverse, except those in [`SETTLED`].
fn unsettled(node: &Node, mounts: &[Mount]) -> Vec<PathState> {
    let sources = mounts.iter().filter_map(|mount| match mount.r#type() {
        MountType::Bind => Some(PathBuf::from(&mount.source)),
        MountType::Volume => node.volumes.future_bind_source(&mount.source, mount),
        _ => None,
    });
    let paths: Vec<PathBuf> =
        sources.filter(|path| path.is_absolute()).flat_map(|path| traversed(&path)).collect();
    if paths.is_empty() {
        return Vec::new();
    }
    let table = MountTable::read().unwrap_or_default();
    let states = paths.into_iter().map(|path| {
        let is_mounted = table.entries().iter().any(|mount| mount.mount_point == path);
        (path, is_mounted)
    });
    states.filter(|state| !SETTLED.lock().contains(state)).collect()
}
