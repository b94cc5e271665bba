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
/// The system paths that end with a reboot or only describe the host, with everything below them.
const DATALESS_TREES: &str = "/dev /proc /run /sys /var/lib/dbus /var/lock /var/run /tmp/.X11-unix \
    /etc/group /etc/hostname /etc/hosts /etc/localtime /etc/machine-id /etc/nsswitch.conf \
    /etc/os-release /etc/passwd /etc/resolv.conf /etc/shadow /etc/timezone /lib/modules \
    /usr/lib/modules /usr/share/zoneinfo /usr/bin /usr/sbin /bin /sbin";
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

/// Returns whether a container could keep files of its own in the system path `path`, as in
/// `/var/log`. Sockets, devices, the kernel's filesystems and the host's settings hold no such files.
#[must_use]
pub fn is_system_storage(path: &str) -> bool {
    let is_below = |trees: &str| trees.split(' ').any(|tree| Path::new(path).starts_with(tree));
    let is_socket = Path::new(path).extension().is_some_and(|end| end == "sock" || end == "socket");
    is_system_path(path) && !is_socket && !is_below(DATALESS_TREES)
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
            MountType::Volume => !self.volume_kind().is_portable(),
            MountType::Bind => self.source.starts_with('/') && !is_system_path(&self.source),
            MountType::Tmpfs | MountType::Image => false,
        }
    }

    /// Returns whether this is an anonymous volume.
    #[must_use]
    pub fn is_anonymous(&self) -> bool {
        self.r#type() == MountType::Volume && self.source.is_empty()
    }

    /// Returns whether an image's `VOLUME` beneath the target needs no volume of its own, because
    /// this named volume keeps its data. Under host and project files, it still gets one: `.:/app`
    /// with `VOLUME /app/node_modules` relies on that.
    #[must_use]
    pub fn keeps_nested_data(&self) -> bool {
        let is_named = self.r#type() == MountType::Volume && !self.source.is_empty();
        let has_other_files =
            (self.no_copy && !self.inherited) || self.source.contains("_project-");
        is_named
            && !self.read_only
            && !self.disposable
            && !has_other_files
            && !matches!(self.volume_kind(), Kind::Bind | Kind::Memory)
    }

    /// Returns whether this named volume, while it is empty, takes over the data of an anonymous
    /// volume at `target`, which may lie above or below its own.
    #[must_use]
    pub fn can_take_over(&self, target: &str) -> bool {
        let overlaps = Path::new(target).starts_with(&self.target)
            || Path::new(&self.target).starts_with(target);
        !target.is_empty()
            && overlaps
            && self.keeps_nested_data()
            && self.is_node_local()
            && !self.external
            && self.subpath.is_empty()
            && self.volume_kind() == Kind::Dir
    }

    fn volume_kind(&self) -> Kind {
        let source = self.volume.as_ref().and_then(|own| volume::source(&own.options).ok());
        source.map_or(Kind::Dir, |source| source.kind)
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
