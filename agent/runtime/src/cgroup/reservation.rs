//! Memory reservations on cgroup v2.
//!
//! A cgroup is protected only as far as all of its ancestors are (cgroup-v2.rst, "memory.low"), so
//! each ancestor gets the sum of its children. `max` would be simpler, but with the mount option
//! `memory_recursiveprot` it would also protect the containers that have no reservation.

use std::fs;
use std::path::Path;

use shoal_lock::Mutex;

use super::write;
use crate::error::RuntimeError;

const FILE: &str = "memory.low";

/// Serializes the updates of shared ancestors.
static LOCK: Mutex<()> = Mutex::new(());

/// Sets the reservation of the cgroup `path`, and updates its ancestors below `root`.
pub(super) fn set(root: &Path, path: &Path, bytes: i64) -> Result<(), RuntimeError> {
    let _guard = LOCK.lock();
    let before = read(path);
    write(path, FILE, bytes)?;
    let released = before.saturating_sub(read(path));
    let mut ancestors = path.ancestors().skip(1).take_while(|ancestor| *ancestor != root);
    ancestors.try_for_each(|ancestor| cover_children(ancestor, released))
}

/// Subtracts the reservation of `path`, which is about to be removed, from its ancestors.
pub(super) fn release(root: &Path, path: &Path) {
    if read(path) > 0 {
        // Excess protection must not keep a container from being removed.
        let _ = set(root, path, 0);
    }
}

/// Sets the reservation of `parent` to the sum of its children, which has just fallen by `released`
/// bytes. A higher value that an operator has set is kept.
pub(super) fn cover_children(parent: &Path, released: u64) -> Result<(), RuntimeError> {
    let entries = fs::read_dir(parent).into_iter().flatten().flatten();
    let children = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    let sum = children.map(|child| read(&child.path())).fold(0, u64::saturating_add);
    let current = read(parent);
    if current == sum || current > sum.saturating_add(released) {
        return Ok(());
    }
    write(parent, FILE, sum)
}

fn read(path: &Path) -> u64 {
    match fs::read_to_string(path.join(FILE)).unwrap_or_default().trim() {
        "max" => u64::MAX,
        text => text.parse().unwrap_or(0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ancestors_follow_the_sum_of_their_children() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        let [top, parent, a, b] = ["t", "t/p", "t/p/a", "t/p/b"].map(|path| root.join(path));
        for (path, bytes) in [(&a, 100), (&b, 50), (&b, 20)] {
            fs::create_dir_all(path).unwrap();
            set(root, path, bytes).unwrap();
        }
        assert_eq!([read(root), read(&top), read(&parent)], [0, 120, 120]);
        write(&top, FILE, 1000).unwrap();
        release(root, &a);
        assert_eq!([read(&top), read(&parent)], [1000, 20], "the operator's value is kept");
    }
}
