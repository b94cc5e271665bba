//! Gives the files of a confined container their SELinux label (runtime-spec, "Mount Label").

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use oci_spec::runtime::Mount;
use rustix::fs::{FileType, XattrFlags, fstat, getxattr, lgetxattr, lsetxattr, setxattr};
use rustix::io::Errno;
use shoal_files::{SafeDir, Walk, kind};

use super::mounts::by_fd;
use crate::init_config::Plan;
use crate::spec::RELABEL_PREFIX;

const XATTR: &str = "security.selinux";
/// Longer labels are set again without a comparison.
const MAX_LABEL_BYTES: usize = 256;

/// Returns the mount option, with a leading comma, that labels all files of a new file system. It is
/// empty if the container is not confined.
pub(super) fn mount_option(plan: &Plan) -> String {
    let label = plan.spec.linux().as_ref().and_then(|linux| linux.mount_label().as_ref());
    label.map(|label| format!(",context=\"{label}\"")).unwrap_or_default()
}

/// Relabels `tree`, the source of a mount, if its options ask for that. Follows no symlink, and
/// skips other file systems.
pub(super) fn relabel(entry: &Mount, tree: &OwnedFd) -> io::Result<()> {
    let mut options = entry.options().iter().flatten();
    let Some(label) = options.find_map(|option| option.strip_prefix(RELABEL_PREFIX)) else {
        return Ok(());
    };
    match set_label(&by_fd(tree), label, true) {
        // The labels of such a file system, for example NFS, come from its mount options.
        Err(Errno::NOTSUP | Errno::ROFS) => return Ok(()),
        other => other?,
    }

    let top = fstat(tree)?;
    if kind(&top) != FileType::Directory {
        return Ok(());
    }
    let root = SafeDir::from_path(&by_fd(tree))?;
    let mut walk = Walk::new(&root);
    while let Some(found) = walk.next()? {
        if kind(&found.stat) == FileType::Directory && found.stat.st_dev != top.st_dev {
            walk.skip_dir();
            continue;
        }
        match set_label(&by_fd(&found.dir.as_fd()).join(&found.name), label, false) {
            Err(Errno::NOENT) => {}
            other => other?,
        }
    }
    Ok(())
}

/// Sets a label unless the file has it, because a new ctime makes backups read the file again.
fn set_label(path: &Path, label: &str, follow: bool) -> Result<(), Errno> {
    let mut current = [0; MAX_LABEL_BYTES];
    let length = match follow {
        true => getxattr(path, XATTR, &mut current[..]),
        false => lgetxattr(path, XATTR, &mut current[..]),
    };
    let label = [label.as_bytes(), b"\0"].concat();
    if length.is_ok_and(|length| current[..length] == label[..]) {
        return Ok(());
    }
    match follow {
        true => setxattr(path, XATTR, &label, XattrFlags::empty()),
        false => lsetxattr(path, XATTR, &label, XattrFlags::empty()),
    }
}
