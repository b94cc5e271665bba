//! Resolves the owner of files that are provided to a container, using the container's own user
//! database.

use std::path::Path;

use crate::error::{Context, SetupError};
use crate::init::user::resolve;
use crate::init_config::Rootfs;
use crate::rootfs::root_dir::Root;
use crate::rootfs::volume_populate::{Image, on_dedicated_thread};

/// Resolves `user[:group]` to a UID and GID for a container that is not running. `at` is any
/// directory to use as a temporary mount point.
pub(crate) fn owner(rootfs: &Rootfs, text: &str, at: &Path) -> Result<(u32, u32), SetupError> {
    let numbers = text.split_once(':').map(|(user, group)| (user.parse(), group.parse()));
    match (text, numbers) {
        ("" | "0", _) => return Ok((0, 0)),
        (_, Some((Ok(user), Ok(group)))) => return Ok((user, group)),
        _ => {}
    }
    on_dedicated_thread(|| {
        let _image = Image::mount(rootfs, at)?;
        let root = Root::at(at).context("open the image")?;
        let found = resolve(&root, &[], text, &[])?;
        Ok((found.uid, found.gid))
    })
}
