//! Sets the owner, mode, xattrs and times of a newly written file.
//!
//! The owner is always set first, because chown(2) clears the setuid bit and file capabilities. The
//! caller decides which privileges a file may keep, and how to reach the file safely.

use std::io;
use std::os::fd::AsFd;

use rustix::fs::{Gid, Mode, Stat, Timestamps, Uid, fchmod, fchown, futimens};

use crate::archive::Entry;
use crate::platform::mode_from_bits;
use crate::xattr::{XattrPolicy, Xattrs};
use crate::{mode, times};

/// The metadata to give to a file. A field that is `None` costs no system call.
#[derive(Debug, Clone)]
pub struct Metadata<'a> {
    /// The owner and group.
    pub owner: Option<(Uid, Gid)>,
    /// The permission bits, including the setuid, setgid and sticky bits.
    pub mode: Mode,
    /// Unfiltered xattrs, and the policy that selects among them.
    pub xattrs: Option<(&'a Xattrs, XattrPolicy)>,
    /// The access and modification times.
    pub times: Option<Timestamps>,
}

impl Metadata<'_> {
    /// Returns the owner, mode and times of an archive entry.
    #[must_use]
    pub fn from_entry(entry: &Entry) -> Self {
        let owner = Some((Uid::from_raw(entry.uid), Gid::from_raw(entry.gid)));
        Self { owner, mode: mode_from_bits(entry.mode), xattrs: None, times: Some(entry.times()) }
    }

    /// Returns the owner, mode and times of an existing file.
    #[must_use]
    pub fn from_stat(stat: &Stat) -> Self {
        let owner = Some((Uid::from_raw(stat.st_uid), Gid::from_raw(stat.st_gid)));
        Self { owner, mode: mode(stat), xattrs: None, times: Some(times(stat)) }
    }

    /// Applies the metadata to an open file or directory.
    ///
    /// # Errors
    ///
    /// Fails if a system call fails, unless the xattr policy tolerates the error.
    pub fn apply(&self, file: impl AsFd) -> io::Result<()> {
        let file = file.as_fd();
        if let Some((uid, gid)) = self.owner {
            fchown(file, Some(uid), Some(gid))?;
        }
        fchmod(file, self.mode)?;
        if let Some((xattrs, policy)) = self.xattrs {
            for (name, value) in xattrs {
                policy.set(file, name, value)?;
            }
            // An access ACL rewrites the mode, but a volume's file must get the recorded one.
            if matches!(policy, XattrPolicy::VolumeData) && !xattrs.is_empty() {
                fchmod(file, self.mode)?;
            }
        }
        if let Some(times) = &self.times {
            futimens(file, times)?;
        }
        Ok(())
    }
}
