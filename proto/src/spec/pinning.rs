//! Decides which mounts hold data that exists on only one node.

use std::path::Path;

use super::volume::{self, Kind};
use crate::v1::{Mount, MountType};

/// Paths that belong to the host's operating system, with everything below them.
const SYSTEM_TREES: &str = "/bin /boot /dev /lib /lib64 /proc /run /sbin /sys /usr/bin /usr/lib \
    /usr/lib64 /usr/sbin /usr/share/ca-certificates /usr/share/fonts /usr/share/zoneinfo \
    /var/lib/dbus /var/lib/docker/containers /var/lock /var/log/journal /var/run /tmp/.X11-unix \
    /etc/ca-certificates /etc/group /etc/hostname /etc/hosts /etc/localtime /etc/machine-id \
    /etc/nsswitch.conf /etc/os-release /etc/passwd /etc/pki /etc/resolv.conf /etc/shadow \
    /etc/ssl/certs /etc/timezone";
/// System directories below which applications also keep their own data.
const SYSTEM_DIRS: &str =
    "/ /etc /etc/ssl /tmp /usr /var /var/lib/docker /var/lib/docker/volumes /var/log";
/// Where desktop systems mount removable disks.
const REMOVABLE_MEDIA: &str = "/run/media";

/// Returns whether `path` names a socket, a device or a file of the host's operating system, of
/// which every node has its own.
#[must_use]
pub fn is_system_path(path: &str) -> bool {
    let path = Path::new(path);
    let is_in_tree = SYSTEM_TREES.split(' ').any(|tree| path.starts_with(tree));
    (is_in_tree && !path.starts_with(REMOVABLE_MEDIA))
        || SYSTEM_DIRS.split(' ').any(|dir| path == Path::new(dir))
        || path.extension().is_some_and(|extension| extension == "sock" || extension == "socket")
}

impl Kind {
    /// Returns whether a volume of this kind is equally usable on every node.
    #[must_use]
    pub fn is_portable(self) -> bool {
        matches!(self, Self::Shared | Self::Memory)
    }
}

impl Mount {
    /// Returns whether the source is a named local volume or a host path whose data must not be
    /// left behind. The result does not depend on `read_only`.
    #[must_use]
    pub fn is_node_local(&self) -> bool {
        if self.source.is_empty() || self.disposable || self.shared_storage {
            return false;
        }
        match self.r#type() {
            MountType::Volume => {
                let source = self.volume.as_ref().and_then(|own| volume::source(&own.options).ok());
                !source.is_some_and(|source| source.kind.is_portable())
            }
            MountType::Bind => self.source.starts_with('/') && !is_system_path(&self.source),
            MountType::Tmpfs | MountType::Image => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::is_system_path;

    #[test]
    fn distinguishes_system_paths_from_data() {
        for path in ["/", "/etc/localtime", "/dev/dri", "/var/run/x", "/srv/a.sock", "/var/log/"] {
            assert!(is_system_path(path), "{path}");
        }
        for path in ["/srv/db", "/etc/letsencrypt", "/var/log/app", "/library", "/run/media/a/b"] {
            assert!(!is_system_path(path), "{path}");
        }
    }
}
