//! The rules for copies of volumes on which the managers and the nodes must agree.

pub mod copy_id;
pub mod drill;
pub mod file_copy;
pub mod file_image;
pub mod mirror;
pub mod node_copy;
pub mod protection;
pub mod recovery_key;
pub mod s3_credentials;
pub mod snapshot;
pub mod wal;

/// Number of hex digits of the target's hash in the name of an anonymous volume.
pub const TARGET_HASH_LEN: usize = 16;

/// Returns the container that an anonymous volume was created for, or `None` for other names.
#[must_use]
pub fn anonymous_creator(name: &str) -> Option<&str> {
    let (container, location) = name.rsplit_once('-')?;
    let is_hash =
        location.len() == TARGET_HASH_LEN && location.bytes().all(|byte| byte.is_ascii_hexdigit());
    (is_hash && container.parse::<crate::TaskId>().is_ok()).then_some(container)
}

/// Returns the part of an anonymous volume's name that depends only on its mount target.
#[must_use]
pub fn target_hash(name: &str) -> Option<&str> {
    anonymous_creator(name).map(|creator| &name[creator.len() + 1..])
}

/// Returns "volume NAME" or "path PATH".
#[must_use]
pub fn describe(name: &str) -> String {
    format!("{} {name}", if name.starts_with('/') { "path" } else { "volume" })
}

impl crate::v1::StackVolume {
    /// Returns whether the entry is not a volume, but holds the backup policy of a bind mount.
    #[must_use]
    pub fn is_path(&self) -> bool {
        self.name.starts_with('/')
    }
}

/// The name that a bind-mounted file has in a snapshot, and in a volume that is filled from it.
pub const SINGLE_FILE: &str = ".shoal-file";
/// Name prefix of the directories that a restore creates in or next to a host directory.
pub const RESTORE_DIR_PREFIX: &str = ".shoal-restore-";

/// Returns a valid volume name that stands for a host path. Other names are returned unchanged.
#[must_use]
pub fn file_name(name: &str) -> String {
    /// Number of bytes at the end of a path that stay readable.
    const MAX_READABLE_LEN: usize = 80;
    if !name.starts_with('/') {
        return name.to_owned();
    }
    let tail = name.bytes().skip(name.len().saturating_sub(MAX_READABLE_LEN));
    let readable: String = tail
        .map(|byte| if byte.is_ascii_alphanumeric() { char::from(byte) } else { '-' })
        .collect();
    format!("path-{}-{:016x}", readable.trim_matches('-'), crate::protocol::stable_hash(name))
}

/// Length of the content hash that ends the name of a read-only project path's volume.
pub const PROJECT_VERSION_BYTES: usize = 6;

/// Returns the `VOLUME` paths of an old image that its successor does not declare. A database whose
/// `VOLUME` has moved starts healthy on an empty directory.
pub fn dropped_paths<'a>(old: &'a [String], new: &'a [String]) -> impl Iterator<Item = &'a String> {
    old.iter().filter(move |path| !new.contains(path))
}

/// Returns whether the volume `name` holds one version of a large read-only project path of `stack`.
/// The name of a writable path's volume has no hash, or a shorter one.
#[must_use]
pub fn is_project_version(stack: &str, name: &str) -> bool {
    let path = name.strip_prefix(stack).and_then(|rest| rest.strip_prefix("_project-"));
    path.and_then(|path| path.rsplit_once('.')).is_some_and(|(_, hash)| {
        hash.len() == 2 * PROJECT_VERSION_BYTES && hash.bytes().all(|byte| byte.is_ascii_hexdigit())
    })
}
