//! Gives a container that mounts the Docker socket a socket of its own
//! (docs/internals/runtime.md#docker-socket-mounts).

use std::path::Path;

use oci_spec::runtime::Mount as OciMount;
use shoal_proto::v1::{Mount, UserRole};
use shoal_runtime::{HeldSocket, IdRange, Rootfs, spec};

use crate::node::{DockerSockets, Node};

/// A container's mounts of the Docker socket.
pub(super) struct SocketMounts {
    /// The lowest role that any of the mounts asks for.
    role: UserRole,
    mounts: Vec<Mount>,
}

impl SocketMounts {
    /// Removes the mounts of the Docker socket from `mounts`. Returns `None` if there are none.
    pub(super) fn extract(node: &Node, mounts: &mut Vec<Mount>) -> Option<Self> {
        let role = mounts.iter().filter_map(|mount| node.docker_sockets.role(mount)).min()?;
        let sockets = mounts.extract_if(.., |mount| node.docker_sockets.role(mount).is_some());
        Some(Self { role, mounts: sockets.collect() })
    }

    /// Returns the OCI mounts.
    pub(super) fn mounts(&self, node: &Node, id: &str) -> anyhow::Result<Vec<OciMount>> {
        let source = node.runtime.socket_path(id, &DockerSockets::file_name(self.role));
        let mount = |mount: &Mount| {
            let access = if mount.read_only { "ro" } else { "rw" };
            Ok(spec::mount(
                "bind",
                &source,
                Path::new(&mount.target),
                &["bind", "rprivate", access],
            )?)
        };
        self.mounts.iter().map(mount).collect()
    }

    /// Describes the socket. The container's `user` owns it, because a file that was written for
    /// Docker adds that user to a group whose GID means nothing here.
    pub(super) fn socket(
        &self,
        node: &Node,
        rootfs: &Rootfs,
        user: &str,
        ids: Option<IdRange>,
    ) -> anyhow::Result<HeldSocket> {
        let uid = match user {
            "" => 0,
            _ => node.runtime.resolve_user(rootfs, user)?.0,
        };
        Ok(HeldSocket {
            name: DockerSockets::file_name(self.role),
            uid: uid.saturating_add(ids.map_or(0, |ids| ids.uid)),
            gid: node.docker_sockets.group.saturating_add(ids.map_or(0, |ids| ids.gid)),
            mode: if self.role == UserRole::Viewer { 0o666 } else { 0o660 },
        })
    }
}
