//! The key of a plan's entries. It sorts like a [`Path`], but compares bytes instead of parsing
//! components, which would take a quarter of the time of a cached build.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::ops::Deref;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// A relative path without `..`, in normal form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::build) struct PlanPath(PathBuf);

impl PlanPath {
    pub(super) fn new(path: PathBuf) -> Self {
        let mut names = path.as_os_str().as_bytes().split(|byte| *byte == b'/');
        let is_normal = names.all(|name| !matches!(name, b"" | b"."));
        Self(if is_normal { path } else { path.components().collect() })
    }
}

impl Ord for PlanPath {
    fn cmp(&self, other: &Self) -> Ordering {
        let (left, right) = (self.0.as_os_str().as_bytes(), other.0.as_os_str().as_bytes());
        // A name that has ended sorts before a longer name.
        let rank = |byte: u8| (byte != b'/', byte);
        match left.iter().zip(right).find(|(left, right)| left != right) {
            Some((left, right)) => rank(*left).cmp(&rank(*right)),
            None => left.len().cmp(&right.len()),
        }
    }
}

impl PartialOrd for PlanPath {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Borrow<Path> for PlanPath {
    fn borrow(&self) -> &Path {
        &self.0
    }
}

impl Deref for PlanPath {
    type Target = Path;

    fn deref(&self) -> &Path {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_is_that_of_paths() {
        let paths =
            ["", "a", "a/", "a/b", "a//b", "a/./b", "a/b/c", "a b", "a.b", "a/.b", "ab", "ü"];
        for left in paths {
            for right in paths {
                let found = PlanPath::new(left.into()).cmp(&PlanPath::new(right.into()));
                assert_eq!(found, Path::new(left).cmp(Path::new(right)), "{left} {right}");
            }
        }
    }
}
