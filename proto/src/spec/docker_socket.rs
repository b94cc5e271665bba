//! Recognizes the bind mounts that ask for the Docker Engine API.
//!
//! The source path selects the role. A Docker client that copies or rewrites a container's mounts
//! therefore cannot drop the restriction, as it would drop a field that it does not know.

use std::path::{Component, Path, PathBuf};

use crate::v1::{Mount, MountType, UserRole};

/// File name of the Docker socket in the agent's run directory.
pub const FILE_NAME: &str = "docker.sock";
/// The mount source that selects the viewer role. No such file exists on the host.
pub const VIEWER_SOURCE: &str = "/run/shoal/docker-viewer.sock";

impl Mount {
    /// Returns the role that the container gets, if the source is a standard Docker socket path.
    #[must_use]
    pub fn docker_socket_role(&self) -> Option<UserRole> {
        if self.r#type() != MountType::Bind {
            return None;
        }
        let mut path = PathBuf::new();
        for part in Path::new(&self.source).components() {
            match part {
                Component::ParentDir => drop(path.pop()),
                part => path.push(part),
            }
        }
        let path = path.to_str()?;
        match path.strip_prefix("/var").unwrap_or(path) {
            "/run/docker.sock" | "/run/shoal/docker.sock" => Some(UserRole::Admin),
            VIEWER_SOURCE => Some(UserRole::Viewer),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_every_spelling_of_the_source() {
        let role = |source: &str| {
            Mount { r#type: MountType::Bind.into(), source: source.to_owned(), ..Mount::default() }
                .docker_socket_role()
        };
        for source in ["//var/run/docker.sock", "/run/./docker.sock/", "/../a/../run/docker.sock"] {
            assert_eq!(role(source), Some(UserRole::Admin), "{source}");
        }
        assert_eq!(role(VIEWER_SOURCE), Some(UserRole::Viewer));
        assert_eq!(["/srv/docker.sock", "run/docker.sock", "/var/run"].map(role), [None; 3]);
    }
}
