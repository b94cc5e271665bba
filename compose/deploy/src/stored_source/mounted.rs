//! Stores the small files of mounts and configs with a project.
//!
//! A directory is stored whole or not at all, because the files of an upload replace it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use prost::Message;
use sha2::{Digest, Sha256};
use shoal_compose::Stack;
use shoal_compose::text::decode;
use shoal_proto::v1::file_entry::Content;
use shoal_proto::v1::{PayloadKind, ProjectFile, SourceMount, StackSource};

use super::{absolute, below, relative};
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
    let mut files = Vec::new();
    let dir = source.load_options(None).working_dir;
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
        let executable = entry.mode & 0o100 != 0;
        files.push(ProjectFile { path, content, executable });
    }

    files.sort_by(|left, right| left.path.cmp(&right.path));
    (1..=MAX_PATH_BYTES).contains(&size(&files)).then_some(files)
}

fn size(files: &[ProjectFile]) -> usize {
    files.iter().map(Message::encoded_len).sum()
}

/// Returns the [`SourceMount::stored_digest`] of the files from [`read`].
pub(crate) fn digest(files: &[ProjectFile]) -> String {
    let mut hasher = Sha256::new();
    files.iter().for_each(|file| hasher.update(file.encode_length_delimited_to_vec()));
    hex::encode(hasher.finalize())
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
    let is_outside = mount.path.starts_with('/');
    let is_on_host = !mount.host_path.is_empty();
    is_on_host && (is_outside || !is_public())
}

/// Adds the files of the configs and of `stored.mounts` to `stored`.
pub(crate) fn store(source: &impl ProjectSource, stack: &Stack, stored: &mut StackSource) {
    let dir = stored.directory.clone();
    let path_of = |mount: &SourceMount| absolute(&dir, &mount.path);
    let (configs, secrets) = config_and_secret_paths(stack);

    // Each directory precedes the paths inside it.
    let paths: BTreeSet<String> = stored.mounts.iter().map(path_of).chain(configs).collect();
    let mut omitted: Vec<String> = stored
        .mounts
        .iter()
        .filter(|mount| !follows_project(mount) || is_host_secret(source, stack, &dir, mount))
        .map(path_of)
        .collect();

    let mut selection = Selection {
        files: BTreeMap::new(),
        digests: BTreeMap::new(),
        free_bytes: MAX_SOURCE_BYTES.saturating_sub(stored.encoded_len()),
    };
    for path in paths {
        // Paths such as ~/.ssh and ~/.aws hold the user's credentials.
        let is_private = below(&dir, &path).is_none() && path.contains("/.");
        let is_in_omitted = omitted.iter().any(|outer| below(outer, &path).is_some());
        let contains_secret = secrets.iter().any(|secret| below(&path, secret).is_some());
        let is_allowed = !is_private && !is_in_omitted && !contains_secret;
        let files = if is_allowed { read(source, stack, &path) } else { None };
        let is_added = files.is_some_and(|files| selection.try_add(&path, files));
        if !is_added {
            omitted.push(path);
        }
    }

    for mount in &mut stored.mounts {
        mount.stored_digest = selection.digests.get(&path_of(mount)).cloned().unwrap_or_default();
    }
    // A file that is already stored with the project is not stored a second time.
    for text in stored.project.iter_mut().flat_map(|project| &mut project.files) {
        let mounted = selection.files.remove(&text.path);
        text.executable = mounted.as_ref().is_some_and(|file| file.executable);

        // A mounted file keeps its encoding, which the text has lost.
        let has_same_text = |file: &ProjectFile| {
            decode(&file.content).is_ok_and(|decoded| decoded.as_bytes() == text.content)
        };
        if let Some(file) = mounted.filter(has_same_text) {
            text.content = file.content;
        }
    }
    stored.mounted_files = selection.files.into_values().collect();
}

/// Returns the paths of the configs, and the paths of the secrets including build secrets.
fn config_and_secret_paths(stack: &Stack) -> (Vec<String>, Vec<String>) {
    let mut configs = Vec::new();
    let mut secrets = Vec::new();
    for file in &stack.files {
        let spec = stack.spec.payloads.get(file.payload).and_then(|payload| payload.spec.as_ref());
        if spec.is_some_and(|spec| spec.kind() == PayloadKind::Config) {
            configs.push(file.path.clone());
        } else {
            secrets.push(file.path.clone());
        }
    }

    let build_secrets = stack.builds.iter().flat_map(|build| &build.secret_files);
    secrets.extend(build_secrets.map(|(_, path)| path.clone()));
    (configs, secrets)
}

/// The files that have been chosen for storing.
struct Selection {
    /// The files, by their path in the project.
    files: BTreeMap<String, ProjectFile>,
    /// The digest of each stored mount or config, by its absolute path.
    digests: BTreeMap<String, String>,
    free_bytes: usize,
}

impl Selection {
    /// Adds all files of `path`, or none if they do not fit. Returns whether they were added.
    fn try_add(&mut self, path: &str, mut files: Vec<ProjectFile>) -> bool {
        let path_digest = digest(&files);
        files.retain(|file| !self.files.contains_key(&file.path));
        let bytes = size(&files);
        if bytes > self.free_bytes || self.files.len() + files.len() > MAX_FILES {
            return false;
        }

        self.free_bytes -= bytes;
        self.files.extend(files.into_iter().map(|file| (file.path.clone(), file)));
        self.digests.insert(path.to_owned(), path_digest);
        true
    }
}
