//! The order in which path resolution visits components, and its symlink limit
//! (path_resolution(7)).
//!
//! [`PathWalk`] does no I/O. Its user looks up each name, in a directory or a stack of layers, and
//! decides whether a symlink may be followed.

use std::ffi::{OsStr, OsString};
use std::io;
use std::path::{Component, Path};

use rustix::io::Errno;

/// Maximum number of symlinks followed in one lookup, as in the kernel.
pub const MAX_SYMLINKS: usize = 40;

/// A step of path resolution.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Restart at the root. This is the first step of an absolute path or symlink target.
    Root,
    /// Go to the parent directory.
    Parent,
    /// Look up a name in the current directory.
    Name(OsString),
}

impl Step {
    /// Returns the step as a path component.
    #[must_use]
    pub fn as_os_str(&self) -> &OsStr {
        match self {
            Self::Root => OsStr::new("/"),
            Self::Parent => OsStr::new(".."),
            Self::Name(name) => name,
        }
    }
}

/// An iterator over the remaining steps of a lookup. It skips `.` and trailing slashes.
#[derive(Debug)]
pub struct PathWalk {
    /// The remaining steps, in reverse order.
    pending: Vec<Step>,
    followed: usize,
}

impl PathWalk {
    /// Starts a lookup of `path`.
    #[must_use]
    pub fn new(path: &Path) -> Self {
        let mut walk = Self { pending: Vec::new(), followed: 0 };
        walk.prepend(path);
        walk
    }

    /// Continues with `target`, because the last name was a symlink.
    ///
    /// # Errors
    ///
    /// Returns ELOOP if [`MAX_SYMLINKS`] symlinks have already been followed.
    pub fn follow(&mut self, target: &Path) -> io::Result<()> {
        if self.followed == MAX_SYMLINKS {
            return Err(Errno::LOOP.into());
        }
        self.followed += 1;
        self.prepend(target);
        Ok(())
    }

    /// Returns whether no steps remain.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.pending.is_empty()
    }

    fn prepend(&mut self, path: &Path) {
        self.pending.extend(path.components().rev().filter_map(|part| match part {
            Component::RootDir => Some(Step::Root),
            Component::ParentDir => Some(Step::Parent),
            Component::Normal(name) => Some(Step::Name(name.to_owned())),
            Component::CurDir | Component::Prefix(_) => None,
        }));
    }
}

impl Iterator for PathWalk {
    type Item = Step;

    fn next(&mut self) -> Option<Step> {
        self.pending.pop()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn visits_a_target_before_the_rest_of_the_path() {
        let mut walk = PathWalk::new(Path::new("./link/../rest/"));
        assert_eq!(walk.next(), Some(Step::Name("link".into())));
        walk.follow(Path::new("/a/./b")).unwrap();
        let steps: Vec<_> = walk.map(|step| step.as_os_str().to_owned()).collect();
        assert_eq!(steps, ["/", "a", "b", "..", "rest"]);
    }

    #[test]
    fn follows_as_many_symlinks_as_the_kernel() {
        let mut walk = PathWalk::new(Path::new("loop"));
        assert_eq!((0..50).take_while(|_| walk.follow(Path::new("loop")).is_ok()).count(), 40);
    }
}
