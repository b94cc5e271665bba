//! Mounts another image's layers into a container as a private overlay, which is read-only unless
//! it has an upper directory.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, umount2};
use oci_spec::runtime::Mount;

use super::idmap;
use super::mount_options::Options;
use super::mounts::binds::open_subpath;
use super::mounts::root::{mount_layers, mount_overlay};
use crate::init_config::Rootfs;
use crate::spec::{LAYERS, UPPER, WORK};
use crate::sys::{clone_mount, clone_opened};

pub(super) fn is_image_mount(entry: &Mount) -> bool {
    entry.typ().as_deref() == Some("overlay")
}

/// Returns a detached mount of the image or its subpath. `at` is used as a temporary mount point.
/// With a user namespace, the layers are first ID-mapped under `mapped`. `extra` is appended to the
/// mount options.
pub(super) fn tree(
    entry: &Mount,
    at: &Path,
    mapped: &Path,
    user: Option<BorrowedFd<'_>>,
    extra: &str,
) -> io::Result<OwnedFd> {
    let options = Options::from_mount(entry);
    let layers = options.data.iter().find_map(|option| option.strip_prefix(LAYERS));
    let layers = layers.into_iter().flat_map(|layers| layers.split(':'));
    let mut layers: Vec<PathBuf> = layers.map(PathBuf::from).collect();
    let find = |name| options.data.iter().find_map(|option| option.strip_prefix(name));
    let mounted = match (find(UPPER), find(WORK)) {
        (Some(upper), Some(work)) => {
            let (upper, work) = (upper.into(), work.into());
            let rootfs = Rootfs::Overlay { lower: layers, upper, work, is_volatile: true };
            match user {
                Some(user) => idmap::map_layers(&rootfs, mapped, user)
                    .and_then(|rootfs| mount_overlay(at, &rootfs, extra)),
                None => mount_overlay(at, &rootfs, extra),
            }
        }
        _ => {
            if let Some(user) = user {
                layers = idmap::map_lower(&layers, mapped, user).map_err(io::Error::other)?;
            }
            mount_layers(at, &layers, extra)
        }
    };
    mounted.map_err(io::Error::other)?;
    let tree = match &options.subpath {
        None => clone_mount(at, false),
        Some(part) => {
            open_subpath(at, part, &options).and_then(|part| clone_opened(part.as_fd(), false))
        }
    };
    umount2(at, MntFlags::MNT_DETACH)?;
    tree
}
