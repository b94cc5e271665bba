//! Stores the small files of mounts and configs with a project.
//!
//! A directory is stored whole or not at all, because the files of an upload replace it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use prost::Message;
use sha2::{Digest, Sha256};
use shoal_compose::Stack;
use shoal_proto::v1::file_entry::Content;
use shoal_proto::v1::{PayloadKind, ProjectFile, SourceMount, StackSource};

use super::{absolute, below, hex, relative};
use crate::ProjectSource;

/// Maximum size in bytes of one stored path.
const MAX_PATH_BYTES: usize = 256 << 10;
/// Size in bytes up to which a source is filled. The managers store at most 1 MiB.
const MAX_SOURCE_BYTES: usize = 768 << 10;
/// Maximum number of stored files.
const MAX_FILES: usize = 200;

/// Reads the files at the absolute `path`, if they are small and an upload can reproduce them.
pub(crate) fn read(
    source: &impl ProjectSource,
    stack: &Stack,
    path: &str,
) -> Option<Vec<ProjectFile>> {
    let (mut files, dir) = (Vec::new(), source.load_options(None).working_dir);
    for entry in source.read_tree(stack, path).ok()?.entries {
        let content = match entry.content {
            Some(Content::Data(content)) => content,
            Some(Content::Link(_)) => return None,
            None => continue,
        };
        let name = String::from_utf8(entry.path).ok()?;
        if Path::new(&name).iter().any(|part| part == ".git") {
            return None;
        }
        let path = relative(dir, &absolute(path, &name));
        files.push(ProjectFile { path, content, executable: entry.mode & 0o100 != 0 });
    }
    files.sort_by(|one, other| one.path.cmp(&other.path));
    (1..=MAX_PATH_BYTES).contains(&size(&files)).then_some(files)
}

fn size(files: &[ProjectFile]) -> usize {
    files.iter().map(Message::encoded_len).sum()
}

/// Returns the [`SourceMount::stored_digest`] of the files from [`read`].
pub(crate) fn digest(files: &[ProjectFile]) -> String {
    let mut hasher = Sha256::new();
    files.iter().for_each(|file| hasher.update(file.encode_length_delimited_to_vec()));
    hex(&hasher.finalize())
}

/// Returns whether tasks use the project's version of a path. A directory that they write to on a
/// node holds their data instead, and a volume without a digest receives no files.
fn follows_project(mount: &SourceMount) -> bool {
    match mount.host_path.is_empty() {
        true => !mount.digest.is_empty(),
        false => mount.read_only || mount.is_file,
    }
}

/// Returns whether a path on a node is outside the project or not world-readable. The stack's
/// deployers can read the stored project, but need a grant for such a path.
fn is_host_secret(
    source: &impl ProjectSource,
    stack: &Stack,
    dir: &str,
    mount: &SourceMount,
) -> bool {
    let is_public = || {
        source
            .read_tree(stack, &absolute(dir, &mount.path))
            .is_ok_and(|tree| tree.entries.iter().all(|entry| entry.mode & 0o004 != 0))
    };
    !mount.host_path.is_empty() && (mount.path.starts_with('/') || !is_public())
}

/// Adds the files of the configs and of `stored.mounts` to `stored`.
pub(crate) fn store(source: &impl ProjectSource, stack: &Stack, stored: &mut StackSource) {
    let dir = stored.directory.clone();
    let (configs, secrets): (Vec<_>, Vec<_>) = stack.files.iter().partition(|file| {
        let spec = stack.spec.payloads.get(file.payload).and_then(|one| one.spec.as_ref());
        spec.is_some_and(|spec| spec.kind() == PayloadKind::Config)
    });
    let of_builds = stack.builds.iter().flat_map(|build| &build.secret_files).map(|(_, path)| path);
    let secrets: Vec<&String> = secrets.iter().map(|file| &file.path).chain(of_builds).collect();
    let path_of = |mount: &SourceMount| absolute(&dir, &mount.path);
    let mut omitted: Vec<String> = stored
        .mounts
        .iter()
        .filter(|one| !follows_project(one) || is_host_secret(source, stack, &dir, one))
        .map(path_of)
        .collect();
    // Each directory precedes the paths inside it.
    let paths: BTreeSet<String> = stored
        .mounts
        .iter()
        .map(path_of)
        .chain(configs.iter().map(|file| file.path.clone()))
        .collect();
    let mut room = MAX_SOURCE_BYTES.saturating_sub(stored.encoded_len());
    let (mut all, mut digests) = (BTreeMap::new(), BTreeMap::new());
    for path in paths {
        // Paths such as ~/.ssh and ~/.aws hold the user's credentials.
        let is_private = below(&dir, &path).is_none() && path.contains("/.");
        let is_allowed = !is_private
            && omitted.iter().all(|outer| below(outer, &path).is_none())
            && secrets.iter().all(|secret| below(&path, secret).is_none());
        let mut files = is_allowed.then(|| read(source, stack, &path)).flatten();
        let digest = files.as_deref().map(digest);
        files.iter_mut().for_each(|files| files.retain(|file| !all.contains_key(&file.path)));
        match files
            .filter(|new| size(new) <= room && all.len() + new.len() <= MAX_FILES)
            .zip(digest)
        {
            Some((files, digest)) => {
                room -= size(&files);
                all.extend(files.into_iter().map(|file| (file.path.clone(), file)));
                digests.insert(path, digest);
            }
            None => omitted.push(path),
        }
    }
    for mount in &mut stored.mounts {
        mount.stored_digest = digests.get(&path_of(mount)).cloned().unwrap_or_default();
    }
    for text in stored.project.iter_mut().flat_map(|project| &mut project.files) {
        text.executable = all.remove(&text.path).is_some_and(|file| file.executable);
    }
    stored.mounted_files = all.into_values().collect();
}
