//! The rules about which tasks may write to the same data at once. Managers and nodes share them.

use std::path::Path;

use super::pinning::is_system_path;
use super::volume::{self, Kind};
use crate::api::time::system_time;
use crate::v1::{Mount, MountType, TaskStatus, VolumeReplicas};

impl Mount {
    /// Returns whether a container can write application data to this volume or host path.
    #[must_use]
    pub fn is_writable_data(&self) -> bool {
        let is_data = match self.r#type() {
            MountType::Volume => !self.backing().is_some_and(|source| source.is_read_only()),
            MountType::Bind => self.source.starts_with('/') && !is_system_path(&self.source),
            MountType::Tmpfs | MountType::Image => false,
        };
        is_data && !self.read_only
    }

    /// Returns whether the mount says that all nodes reach the same data.
    #[must_use]
    pub fn is_on_shared_storage(&self) -> bool {
        self.shared_storage || self.backing().is_some_and(|source| source.kind == Kind::Shared)
    }

    fn backing(&self) -> Option<volume::Source> {
        volume::source(&self.volume.as_ref()?.options).ok()
    }
}

impl TaskStatus {
    /// Returns whether this task's container has existed while the task with the status `running` ran.
    #[must_use]
    pub fn ran_beside(&self, running: &Self) -> bool {
        let since = |status: &Self| status.since.as_ref().map(system_time);
        !self.container_id.is_empty()
            && (!self.state().is_terminal() || since(self) > since(running))
    }
}

/// Returns the mounts that admit one writer: those that hold one of the image's `VOLUME` paths, are
/// writable, and are not declared as shared. An image declares the directory of its database that way.
#[must_use]
pub fn exclusive_mounts(mounts: &[Mount], image_volumes: &[String]) -> Vec<Mount> {
    let mut found: Vec<Mount> = Vec::new();
    for path in image_volumes {
        let holder = holder_of(mounts, path);
        let is_exclusive = holder.is_writable_data() && holder.replicas() != VolumeReplicas::Shared;
        if is_exclusive && !found.contains(&holder) {
            found.push(holder);
        }
    }
    found
}

/// Returns the mount that has the files of the image's `VOLUME` at `path`.
fn holder_of(mounts: &[Mount], path: &str) -> Mount {
    let containing = mounts.iter().filter(|mount| Path::new(path).starts_with(&mount.target));
    let innermost = containing.max_by_key(|mount| Path::new(&mount.target).components().count());

    let holds_path =
        |mount: &&Mount| Path::new(&mount.target) == Path::new(path) || mount.keeps_nested_data();
    let anonymous = || Mount { target: path.to_owned(), ..Mount::default() };
    innermost.filter(holds_path).cloned().unwrap_or_else(anonymous)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `SOURCE:TARGET[:OPTION]`.
    fn mount(text: &str) -> Mount {
        let parts: Vec<&str> = text.split(':').collect();
        let mut mount =
            Mount { source: parts[0].to_owned(), target: parts[1].to_owned(), ..Mount::default() };
        if mount.source.starts_with('/') {
            mount.set_type(MountType::Bind);
        }
        match parts.get(2).copied() {
            Some("ro") => mount.read_only = true,
            Some("tmpfs") => mount.set_type(MountType::Tmpfs),
            Some("shared") => mount.set_replicas(VolumeReplicas::Shared),
            _ => {}
        }
        mount
    }

    #[test]
    fn only_the_writable_holder_of_an_image_volume_is_exclusive() {
        let cases = [
            ("", ":/var/db/"),
            ("data:/var/db", "data:/var/db"),
            ("/srv/db:/var/db", "/srv/db:/var/db"),
            ("data:/var", "data:/var"),
            ("/srv/app:/var", ":/var/db/"),
            ("data:/var/db/sub uploads:/var/dbx", ":/var/db/"),
            ("data:/var :/var/db:tmpfs", ""),
            ("data:/var/db:ro", ""),
            ("data:/var/db:shared", ""),
            ("/var/log:/var/db", ""),
        ];
        for (mounts, expected) in cases {
            let parse = |text: &str| Vec::from_iter(text.split_whitespace().map(mount));
            let found = exclusive_mounts(&parse(mounts), &["/var/db/".to_owned()]);
            assert_eq!(found, parse(expected), "{mounts}");
            assert_eq!(exclusive_mounts(&parse(mounts), &[]), []);
        }
    }
}
