//! Neutralizes the device nodes in a copy that another program has written.

use std::collections::BTreeMap;
use std::io;

use rustix::fs::FileType;

use super::at;
use super::wire::Attributes;
use super::writer::create_special;
use crate::{Entry, SafeDir, Walk, device, kind};

/// Makes every device node under `root` [inert](device::inert). No other process may have access to
/// `root`.
///
/// # Errors
///
/// Fails if a directory cannot be read or a device node cannot be replaced.
pub fn neutralize_devices(root: &SafeDir) -> io::Result<()> {
    let mut walk = Walk::new(root);
    while let Some(Entry { dir, name, path, stat }) = walk.next()? {
        let (kind, number) = (kind(&stat), stat.st_rdev);
        if matches!(kind, FileType::CharacterDevice | FileType::BlockDevice)
            && device::inert(kind, number) != number
        {
            let attributes = Attributes::new(&stat, BTreeMap::new());
            create_special(&dir, &name, &attributes, number).map_err(at(&path))?;
        }
    }
    Ok(())
}
