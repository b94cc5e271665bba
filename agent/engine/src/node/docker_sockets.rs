//! Connects the containers that mount the Docker socket with the server that answers them.

use std::path::{Path, PathBuf};

use shoal_proto::v1::{Mount, MountType, UserRole};
use tokio::sync::mpsc;

/// The node's settings for mounts of the Docker socket.
pub struct DockerSockets {
    /// The paths at which this agent serves the Docker API. Clients such as testcontainers mount
    /// the path in their `DOCKER_HOST`.
    pub host_paths: Vec<PathBuf>,
    /// GID of the group that may use the sockets.
    pub group: u32,
    /// Receives the ID of each container that was created with a socket.
    pub created: mpsc::UnboundedSender<String>,
}

impl DockerSockets {
    /// Returns the role that `mount` gives the container, if it mounts the Docker socket.
    pub(crate) fn role(&self, mount: &Mount) -> Option<UserRole> {
        let is_own = mount.r#type() == MountType::Bind
            && self.host_paths.iter().any(|path| path == Path::new(&mount.source));
        mount.docker_socket_role().or(is_own.then_some(UserRole::Admin))
    }

    /// Returns the file name of a container's socket, from which a restarted agent learns the role.
    pub fn file_name(role: UserRole) -> String {
        format!("docker-{role}.sock")
    }
}
