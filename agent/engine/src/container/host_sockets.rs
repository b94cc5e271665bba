//! Keeps a clone's containers away from Unix sockets in host directories. A read-only mount does not
//! prevent connecting to them.

use std::collections::VecDeque;
use std::fs;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use anyhow::bail;
use shoal_proto::spec::label::{CLONE_CONFINED_LABEL, CLONE_HOST_ACCESS_LABEL};
use shoal_proto::v1::{ContainerSpec, Mount};

use super::mount_sources::MountSources;

/// Maximum number of entries that are examined per mount, starting with the top levels.
const MAX_ENTRIES: usize = 10_000;
/// The sources that monitoring agents mount, and that hold no application's sockets.
const SKIPPED: [&str; 3] = ["/", "/proc", "/sys"];

/// Fails if a confined container of a clone would mount a socket of the host.
pub(super) fn check(
    spec: &ContainerSpec,
    mounts: &[Mount],
    sources: &MountSources<'_>,
) -> anyhow::Result<()> {
    let Some(clone) = spec.labels.get(CLONE_CONFINED_LABEL) else { return Ok(()) };
    for mount in mounts.iter().filter(|mount| !SKIPPED.contains(&mount.source.as_str())) {
        if let Some(socket) = sources.find(mount)?.and_then(|traced| find(&traced.resolved)) {
            bail!(
                "the socket {} would let this clone reach the original; remove the mount at {}, or \
                 deploy the service with the label {CLONE_HOST_ACCESS_LABEL}={clone}",
                socket.display(),
                mount.target
            );
        }
    }
    Ok(())
}

/// Searches breadth-first for a socket at or below `root`, without following symlinks.
pub(super) fn find(root: &Path) -> Option<PathBuf> {
    let mut queue = VecDeque::from([(root.to_owned(), root.symlink_metadata().ok()?.file_type())]);
    let mut budget = 0..MAX_ENTRIES;
    while let Some((path, kind)) = queue.pop_front() {
        if kind.is_socket() {
            return Some(path);
        }
        if kind.is_dir() && !budget.is_empty() {
            let entries = fs::read_dir(path).into_iter().flatten().flatten().zip(&mut budget);
            queue.extend(
                entries.filter_map(|(entry, _)| Some((entry.path(), entry.file_type().ok()?))),
            );
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_a_socket_in_a_subdirectory() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("pg/.s.PGSQL.5432");
        fs::create_dir(dir.path().join("pg")).unwrap();
        assert_eq!(find(dir.path()), None);
        std::os::unix::net::UnixListener::bind(&socket).unwrap();
        assert_eq!(find(dir.path()), Some(socket));
    }
}
