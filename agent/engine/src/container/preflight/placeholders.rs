//! The mounts of a rehearsal. Volumes and host directories become placeholders, because the old task
//! still uses them, and because their content may change until the start.

use std::fs;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use oci_spec::runtime::Mount as OciMount;
use shoal_proto::spec::selinux;
use shoal_proto::v1::{Mount, MountType};
use shoal_runtime::spec::{self, OPTIONAL, PLACEHOLDER};

use super::neighbors::{Neighbors, host_path};
use crate::container::CreateParams;
use crate::container::mount_sources::normalize;
use crate::container::mounts::{tmpfs_mount, uses_userns};
use crate::node::Node;

/// Directories whose mounts are omitted, because the runtime's own setup needs their content.
const KERNEL_DIRS: [&str; 3] = ["/dev", "/proc", "/sys"];

pub(super) struct Placeholders<'a> {
    node: &'a Node,
    /// An empty file without permissions.
    file: PathBuf,
    /// Whether files of the host are mounted as they are. SELinux would relabel them, and a user
    /// namespace would show other owners than the real container sees.
    keeps_files: bool,
    mounts: Vec<OciMount>,
    /// The targets of the placeholders.
    hidden: Vec<PathBuf>,
}

impl<'a> Placeholders<'a> {
    pub(super) fn new(node: &'a Node, params: &CreateParams<'_>) -> anyhow::Result<Self> {
        let dir = node.files_dir(params.id);
        let file = dir.join("placeholder");
        fs::create_dir_all(&dir)
            .and_then(|()| fs::File::options().write(true).create_new(true).mode(0o0).open(&file))
            .map_err(|error| anyhow::anyhow!("cannot create {}: {error}", file.display()))?;

        let keeps_files = !selinux::is_confined(params.spec) && !uses_userns(node, params.spec);
        Ok(Self { node, file, keeps_files, mounts: Vec::new(), hidden: Vec::new() })
    }

    /// Returns whether a placeholder covers the container path `path`.
    pub(super) fn hides(&self, path: &Path) -> bool {
        self.hidden.iter().any(|target| path.starts_with(target))
    }

    fn omits(&self, target: &Path) -> bool {
        self.hides(target) || KERNEL_DIRS.iter().any(|dir| target.starts_with(dir))
    }

    /// Adds the substitute for `mount`. Parents must precede the mounts that are nested in them.
    pub(super) fn add_mount(&mut self, mount: &Mount, neighbors: &Neighbors) -> anyhow::Result<()> {
        let target = Path::new(&mount.target);
        if self.omits(target) {
            return Ok(());
        }
        if mount.r#type() == MountType::Tmpfs {
            self.mounts.push(tmpfs_mount(mount, "rw")?);
            return Ok(());
        }

        let name = if mount.source.is_empty() { "volume" } else { &mount.source };
        if !mount.subpath.is_empty() || self.node.docker_sockets.role(mount).is_some() {
            return self.add_unknown(name, target);
        }
        match host_path(self.node, mount).map(normalize) {
            None => self.add_dir(name, target, &[]),
            Some(path) if path.is_dir() => self.add_dir(name, target, &[]),
            Some(path) if path.is_file() && self.keeps_files && !neighbors.may_write(&path) => {
                self.mounts.push(spec::mount("bind", &path, target, &["bind", "rprivate", "ro"])?);
                Ok(())
            }
            Some(_) => self.add_unknown(name, target),
        }
    }

    /// Adds a placeholder for a source that may be a directory or a file. If the image has a file at
    /// `target`, only the second of these mounts succeeds, and otherwise only the first.
    pub(super) fn add_unknown(&mut self, name: &str, target: &Path) -> anyhow::Result<()> {
        if self.omits(target) {
            return Ok(());
        }
        self.add_dir(name, target, &[OPTIONAL])?;
        let options = ["bind", "rprivate", "ro", PLACEHOLDER, OPTIONAL];
        self.mounts.push(spec::mount("bind", &self.file, target, &options)?);
        Ok(())
    }

    /// Adds a placeholder for a directory. An error of the mount shows `name` as its source.
    fn add_dir(&mut self, name: &str, target: &Path, extra: &[&str]) -> anyhow::Result<()> {
        self.mounts.retain(|inner| !inner.destination().starts_with(target));
        let options = [&["mode=000", PLACEHOLDER][..], extra].concat();
        self.mounts.push(spec::mount("tmpfs", Path::new(name), target, &options)?);
        self.hidden.push(target.to_owned());
        Ok(())
    }

    /// Returns the mounts, followed by those of the injected `files` that are in no placeholder.
    pub(super) fn with_files(&self, files: &[OciMount]) -> Vec<OciMount> {
        let visible = files.iter().filter(|file| !self.omits(file.destination()));
        self.mounts.iter().chain(visible).cloned().collect()
    }
}
