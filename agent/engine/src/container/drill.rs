//! Keeps the containers of a drill off the host's network and off storage that the original cluster
//! may use (docs/internals/backups.md#restoring-the-cluster). The firewall confines their other
//! traffic.

use std::collections::BTreeMap;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

use shoal_proto::spec::volume;
use shoal_proto::v1::{ContainerSpec, Mount, MountType, Peer};
use shoal_proto::volume::{SINGLE_FILE, drill};

use super::StartError;
use crate::node::Node;

/// The file in the data directory that says that a drill has written to the volumes. A purge of the
/// package keeps it with them.
const MARKER: &str = "drill";

/// Returns whether the node's volumes have the data of a drill, which may belong to an earlier cluster.
#[must_use]
pub fn has_drill_data(node: &Node) -> bool {
    node.data_dir.join(MARKER).exists()
}

/// Records that the node runs the tasks of a drill, or that the drill has ended.
pub(crate) fn set_marker(node: &Node, is_drill: bool) {
    let marker = node.data_dir.join(MARKER);
    let result = match (is_drill, marker.exists()) {
        (true, false) => shoal_files::atomic::write(&marker, "").map_err(std::io::Error::other),
        (false, true) => std::fs::remove_file(&marker),
        _ => Ok(()),
    };
    if let Err(error) = result {
        tracing::warn!(%error, "cannot record whether the volumes belong to a drill");
    }
}

/// Returns whether the managers ask for isolation. Every peer carries the cluster's setting.
pub(crate) fn is_requested(peers: &BTreeMap<String, Peer>) -> bool {
    peers.values().next().is_some_and(|peer| peer.isolated)
}

/// Returns whether this node belongs to an isolated cluster.
pub(crate) fn is_active(node: &Node) -> bool {
    is_requested(&node.peers.borrow())
}

/// Isolates a task's container if the node is isolated.
pub(crate) fn apply(node: &Node, spec: &mut ContainerSpec) {
    if !is_active(node) {
        return;
    }
    spec.remove_host_access();
    for mount in &mut spec.mounts {
        if let Some(replacement) = replacement(node, mount) {
            *mount = replacement;
        }
    }
}

/// Refuses a container that would escape the isolation. A task can create such a container through
/// the Docker socket.
pub(super) fn check(node: &Node, spec: &ContainerSpec) -> Result<(), StartError> {
    if !is_active(node) {
        return Ok(());
    }
    let mount = spec.mounts.iter().find(|mount| may_be_shared(node, mount));
    let setting = spec.clone().remove_host_access().pop();
    let Some(what) = mount.map(|mount| mount.source.as_str()).or(setting) else { return Ok(()) };
    Err(StartError::Setup(format!(
        "cannot use {what}: a restored cluster gives containers no access to the host or to shared \
         storage until \"ctl cluster resume\""
    )))
}

/// Returns whether a mount could change, or connect to, storage of the original cluster.
fn may_be_shared(node: &Node, mount: &Mount) -> bool {
    match mount.r#type() {
        MountType::Bind => !mount.read_only && mount.docker_socket_role().is_none(),
        MountType::Volume => {
            let declared =
                mount.volume.as_ref().and_then(|declared| volume::source(&declared.options).ok());
            let existing = node.volumes.source(&mount.source).ok();
            declared.into_iter().chain(existing).any(|source| !source.is_private())
        }
        MountType::Tmpfs | MountType::Image => false,
    }
}

/// Returns whether a bind mount's source holds data, unlike `/proc` or the Docker socket.
fn is_data_path(mount: &Mount) -> bool {
    Mount { disposable: false, shared_storage: false, ..mount.clone() }.is_node_local()
}

/// Returns the isolated substitute for `mount`, or `None` to leave it as it is.
fn replacement(node: &Node, mount: &Mount) -> Option<Mount> {
    let local = |source: String, subpath: &str| Mount {
        r#type: MountType::Volume.into(),
        source,
        subpath: subpath.to_owned(),
        target: mount.target.clone(),
        read_only: mount.read_only,
        no_copy: mount.no_copy || mount.r#type() == MountType::Bind,
        create_host_path: !subpath.is_empty(),
        ..Mount::default()
    };

    if mount.r#type() != MountType::Bind || mount.docker_socket_role().is_some() {
        return may_be_shared(node, mount)
            .then(|| local(drill::substitute(&mount.source), &mount.subpath));
    }

    let path: PathBuf = Path::new(&mount.source).components().collect();
    let read_only = Mount { read_only: true, recursive: String::new(), ..mount.clone() };
    // A read-only mount does not protect sockets and devices.
    let has_sockets =
        ["/run", "/var/run"].iter().any(|dir| path.starts_with(dir)) && !path.is_file();
    let kind = path.metadata().map(|found| found.file_type());
    if kind.is_ok_and(|kind| kind.is_socket() || kind.is_fifo() || kind.is_block_device()) {
        return Some(Mount { source: "/dev/null".to_owned(), ..read_only });
    }
    if !is_data_path(mount) && !has_sockets {
        return Some(read_only);
    }

    // The leader has restored the backup of the path, or of a directory above it.
    for root in path.ancestors() {
        let name = drill::substitute(root.to_str()?);
        let dir = node.volumes.path(&name);
        if dir.join(SINGLE_FILE).is_file() {
            return Some(local(name, SINGLE_FILE));
        }
        if dir.exists() {
            return Some(local(name, path.strip_prefix(root).ok()?.to_str()?));
        }
    }

    let is_usable = |real: PathBuf| {
        let needs_no_copy = mount.read_only || !real.is_dir();
        needs_no_copy && tokio::task::block_in_place(|| super::host_sockets::find(&real)).is_none()
    };
    match !has_sockets && path.canonicalize().is_ok_and(is_usable) {
        true => Some(read_only),
        false => Some(local(drill::substitute(path.to_str()?), "")),
    }
}
