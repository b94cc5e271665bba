//! The [`ProjectSource`] for an upload. It is a map in memory, and performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use prost::Message;
use shoal_compose::{LoadOptions, ServiceBuild, SourceFile, Stack, clean_path};
use shoal_proto::v1::file_entry::Content;
use shoal_proto::v1::{
    ComposeProject, FileEntry, FileTree, ProjectFile, RegistryAuth, SourceMount, StackSource,
};
use tonic::Status;

use super::environment::{Environment, invalid};
use super::limits::{self, MAX_READ_BYTES};
use crate::build::{BuildContext, Job};
use crate::stored_source::{absolute, relative};
use crate::{
    ArchiveWriter, DeployError, FileWalker, MAX_TREE_SIZE, ProjectEntry, ProjectSource,
    SourceError, TreeError,
};

/// An uploaded project.
pub(super) struct Upload {
    /// The source of the deployed stack, which supplies the directory and the omitted paths.
    deployed: StackSource,
    /// The files by absolute path.
    files: BTreeMap<String, ProjectFile>,
    compose_files: Vec<SourceFile>,
    environment: Environment,
    /// The request's variables, without those of the env files.
    overrides: BTreeMap<String, String>,
    /// Paths of the files that the parser has read.
    texts: BTreeSet<String>,
    bytes_read: AtomicUsize,
}

impl Upload {
    /// Parses the project in `source` as the stack `name`, or under its own name if that is empty.
    pub(super) fn parse(name: &str, mut source: StackSource) -> Result<(Self, Stack), DeployError> {
        let mut upload = Self::new(&source.project.take().unwrap_or_default(), source)?;
        let stack = crate::load(&upload, Some(name).filter(|name| !name.is_empty()))?;
        limits::check_stack(&stack)?;
        let read = stack.texts.keys().chain(
            upload.compose_files.iter().chain(&upload.environment.files).map(|file| &file.path),
        );
        upload.texts = read.map(|path| clean_path(path)).collect();
        Ok((upload, stack))
    }

    fn new(project: &ComposeProject, deployed: StackSource) -> Result<Self, DeployError> {
        let dir = deployed.directory.clone();
        let mut upload = Self {
            deployed,
            files: BTreeMap::new(),
            compose_files: Vec::new(),
            environment: Environment::default(),
            overrides: project.variables.clone(),
            texts: BTreeSet::new(),
            bytes_read: AtomicUsize::new(0),
        };

        for file in &project.files {
            if upload.files.insert(absolute(&dir, &file.path), file.clone()).is_some() {
                return Err(
                    Status::invalid_argument(format!("duplicate file {:?}", file.path)).into()
                );
            }
        }

        // If the request names no compose files, its first file is the compose file.
        let first = project.files.first().filter(|_| project.compose_files.is_empty());
        for name in project.compose_files.iter().chain(first.map(|file| &file.path)) {
            let path = absolute(&dir, name);
            let text = upload.read_text(&path).map_err(|error| invalid(&path, 1, error))?;
            upload.compose_files.push(SourceFile::new(path, text));
        }

        upload.environment = Environment::read(&dir, project, &|path| upload.read_text(path))?;
        Ok(upload)
    }

    fn deployed_mount(&self, path: &str) -> Option<&SourceMount> {
        let path = relative(&self.deployed.directory, path);
        self.deployed.mounts.iter().find(|mount| mount.path == path)
    }

    /// Counts `bytes` as read. Fails if the total exceeds [`MAX_READ_BYTES`].
    fn charge(&self, bytes: usize) -> io::Result<()> {
        match self.bytes_read.fetch_add(bytes, Ordering::Relaxed) + bytes > MAX_READ_BYTES {
            true => Err(io::Error::other(format!(
                "the project reads more than {} MiB",
                MAX_READ_BYTES >> 20
            ))),
            false => Ok(()),
        }
    }

    fn read(&self, path: &str) -> io::Result<Vec<u8>> {
        let file = self.files.get(&clean_path(path)).ok_or_else(not_uploaded)?;
        self.charge(file.content.len())?;
        Ok(file.content.clone())
    }

    /// Returns the files inside the directory `path`, with their paths relative to it.
    fn files_in(&self, path: &str) -> impl Iterator<Item = (&str, &ProjectFile)> {
        let prefix = format!("{}/", clean_path(path).trim_end_matches('/'));
        let after = self.files.range(prefix.clone()..);
        after.map_while(move |(path, file)| Some((path.strip_prefix(&prefix)?, file)))
    }

    /// Returns the file or directory at `path`, with each directory before its contents.
    fn entries(&self, path: &str) -> io::Result<Vec<FileEntry>> {
        if self.inherited(path).is_some() {
            return Err(not_uploaded());
        }
        let files: Vec<_> = match self.files.get(&clean_path(path)) {
            Some(file) => vec![("", file)],
            None => self.files_in(path).collect(),
        };

        let mut entries = BTreeMap::new();
        for (name, file) in files {
            let parents = name.match_indices('/').map(|(end, _)| &name[..end]).chain([""]);
            // Directories have no file. If `path` is a file, it replaces the root directory entry.
            let dirs = parents.map(|parent| (parent, None));
            for (name, file) in dirs.chain([(name, Some(file))]) {
                self.charge(
                    size_of::<FileEntry>() + name.len() + file.map_or(0, |file| file.content.len()),
                )?;
                let mode = if file.is_none_or(|file| file.executable) { 0o755 } else { 0o644 };
                let content = file.map(|file| Content::Data(file.content.clone()));
                entries.insert(
                    name,
                    FileEntry { path: name.into(), mode, content, ..FileEntry::default() },
                );
            }
        }
        Ok(entries.into_values().collect())
    }
}

fn not_uploaded() -> io::Error {
    io::Error::new(ErrorKind::NotFound, "the file is not part of the upload")
}

/// Uploads have no build contexts.
impl BuildContext for () {
    fn image(_: String) {}
}

impl ProjectSource for Upload {
    type Context = ();

    fn compose_files(&self) -> Vec<SourceFile> {
        self.compose_files.clone()
    }

    fn load_options<'a>(&'a self, name: Option<&'a str>) -> LoadOptions<'a> {
        self.environment.load_options(name, &self.deployed.directory)
    }

    fn env_files(&self) -> Vec<SourceFile> {
        self.environment.files.clone()
    }

    fn overrides(&self) -> Option<&BTreeMap<String, String>> {
        Some(&self.overrides)
    }

    fn is_upload(&self) -> bool {
        true
    }

    fn pinned_image(&self, _: &ServiceBuild, fingerprint: &str) -> Option<&str> {
        Some(&self.deployed.builds.iter().find(|old| old.fingerprint == fingerprint)?.digest)
    }

    fn read_text(&self, path: &str) -> io::Result<String> {
        shoal_compose::text::decode(&self.read(path)?)
    }

    fn read_file(&self, _: &Stack, path: &str, limit: usize) -> io::Result<Vec<u8>> {
        let data = self.read(path)?;
        if data.len() > limit { Err(ErrorKind::FileTooLarge.into()) } else { Ok(data) }
    }

    fn is_dir(&self, path: &str) -> io::Result<bool> {
        if self.inherited(path).is_none() {
            return Ok(!self.files.contains_key(&clean_path(path)));
        }
        // The upload omits the path, so it keeps its deployed type.
        self.deployed_mount(path).map(|mount| !mount.is_file).ok_or_else(not_uploaded)
    }

    fn is_modified_since(&self, _: &str, _: SystemTime) -> bool {
        false
    }

    fn read_tree(&self, _: &Stack, path: &str) -> Result<FileTree, TreeError> {
        let entries =
            self.entries(path).map_err(|error| TreeError::Unreadable { why: error.to_string() })?;
        let tree = FileTree { entries };
        if tree.encoded_len() > MAX_TREE_SIZE { Err(TreeError::TooLarge) } else { Ok(tree) }
    }

    fn archive(&self, _: &Stack, path: &str, with_times: bool) -> io::Result<ArchiveWriter> {
        let entries = self.entries(path)?;
        let file_name = path.rsplit('/').next().unwrap_or(path).to_owned();
        let mtime = if with_times { UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() } else { 0 };
        Ok(Box::new(move |output| {
            let mut archive = tar::Builder::new(output);
            for entry in entries {
                let (kind, data, root_name) = match entry.content {
                    Some(Content::Data(data)) => {
                        (tar::EntryType::Regular, data, file_name.as_str())
                    }
                    _ => (tar::EntryType::Directory, Vec::new(), "."),
                };
                let mut header = tar::Header::new_gnu();
                header.set_entry_type(kind);
                header.set_mode(entry.mode);
                header.set_uid(0);
                header.set_gid(0);
                header.set_mtime(mtime);
                header.set_size(data.len() as u64);

                let name = String::from_utf8_lossy(&entry.path);
                archive.append_data(
                    &mut header,
                    if name.is_empty() { root_name } else { &*name },
                    &data[..],
                )?;
            }
            archive.finish()
        }))
    }

    fn walk_files(&self, _: &Stack, path: &str) -> io::Result<FileWalker> {
        let entries = self.entries(path)?;
        Ok(Box::new(move |visit| {
            for entry in entries {
                let Some(Content::Data(data)) = entry.content else { continue };
                let name = String::from_utf8_lossy(&entry.path).into_owned();
                let (mode, size) = (entry.mode, data.len() as u64);
                let mut reader = &data[..];
                let file = ProjectEntry::File { mode, size, digest: None, reader: &mut reader };
                visit(Path::new(&name), file)?;
            }
            Ok(())
        }))
    }

    fn inherited(&self, path: &str) -> Option<&StackSource> {
        let path = clean_path(path);
        // Compose files and env files come back with every edit. They must not replace a deployed
        // directory that happens to contain them, and whose other files are not stored.
        let was_not_stored =
            self.deployed_mount(&path).is_some_and(|old| old.stored_digest.is_empty());
        let is_incidental = |file: &str| was_not_stored && self.texts.contains(file);
        let is_uploaded = (self.files.contains_key(&path) && !is_incidental(&path))
            || self.files_in(&path).any(|(name, _)| !is_incidental(&absolute(&path, name)));
        (!is_uploaded).then_some(&self.deployed)
    }

    fn writing_service(&self, _: &Stack, _: &str) -> Option<String> {
        None
    }

    fn is_untrusted(&self, _: &Stack, _: &str) -> bool {
        false
    }

    fn boot_id(&self) -> Option<String> {
        None
    }

    fn credentials(&self, _: &str) -> Option<RegistryAuth> {
        None
    }

    fn open_builds(
        &self,
        _: &Stack,
        builds: &[&ServiceBuild],
    ) -> Vec<Result<Job<()>, SourceError>> {
        builds.iter().map(|_| Err(not_uploaded().into())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_unicode_and_refuses_other_encodings() {
        crate::encoding_tests::check(|bytes| {
            let file = ProjectFile {
                path: "compose.yaml".into(),
                content: bytes.into(),
                executable: false,
            };
            let project = Some(ComposeProject { files: vec![file], ..ComposeProject::default() });
            let source =
                StackSource { directory: "/shop".into(), project, ..StackSource::default() };
            Upload::parse("shop", source).map(|(_, stack)| stack).map_err(|error| error.to_string())
        });
    }
}
