//! The files of a commit as one file, to which more are appended on request.
//!
//! The file is a sequence of tar archives. An entry of a later archive replaces the empty directory
//! of a submodule, a pointer file, or the placeholder for a part that was not exported.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};
use shoal_files::SafeDir;
use shoal_files::free_space::has_free_space;
use shoal_proto::api::git_source::USER_PREFIX;
use shoal_proto::git_lfs::{LfsFile, LfsObject};
use shoal_proto::git_url::GitScheme;
use shoal_proto::v1::GitCommit;

use super::cache::CachedDir;
use super::command::{self, Budget};
use super::repository::{Repository, Role};
use super::selection::{Export, Selection};
use super::{FetchError, GitClient, RemoteRepository, SubmoduleError, lfs, submodule};
use crate::helper::scratch::Scratch;

/// Maximum number of submodules that one sync tries to fetch, at all levels.
const MAX_SUBMODULES: usize = 256;

/// The archive of a fetched commit.
pub struct CommitArchive {
    client: GitClient,
    stack: String,
    /// Starts the cache keys. What was fetched with other credentials is out of reach.
    scope: String,
    file: File,
    source: Repository,
    /// The parts of `source` that `file` has, unless it has all.
    selection: Selection,
    /// The fetched submodules, by path.
    submodules: BTreeMap<PathBuf, Repository>,
    submodule_attempts: usize,
    /// The hashes of the LFS objects that this commit has used.
    used_objects: BTreeSet<String>,
    downloads: Budget,
    files: Budget,
}

impl CommitArchive {
    pub(super) async fn fetch(
        client: &GitClient,
        stack: &str,
        remote: &RemoteRepository,
        (reference, id): (&str, &str),
        limit: u64,
        project: Option<&str>,
    ) -> Result<(GitCommit, Self), FetchError> {
        let credentials = [remote.basic_auth.as_deref().unwrap_or_default(), &remote.private_key];
        let credentials = hex::encode(Sha256::digest(credentials.concat()));
        let scope = format!("{stack} {} {credentials}", remote.url);

        let mut downloads = Budget::new(limit);
        let role = Role::Source(reference);
        let source =
            Repository::fetch(client, &scope, remote.clone(), id, role, &mut downloads).await?;

        let scratch = Scratch::new(&client.node.data_dir);
        let dir = scratch.subdir("archive").map_err(io::Error::other)?;
        let mut archive = Self {
            client: client.clone(),
            stack: stack.to_owned(),
            scope,
            file: SafeDir::from_path(&dir)?.create_tmpfile()?,
            source: source.clone(),
            selection: Selection::default(),
            submodules: BTreeMap::new(),
            submodule_attempts: 0,
            used_objects: BTreeSet::new(),
            downloads,
            files: Budget::new(limit),
        };
        let start = archive.export_first(project.filter(|_| source.is_large()));
        let (commit, ()) = source.read(limit, start).await?;
        Ok((commit, archive))
    }

    /// Fills the archive before anything has a descriptor of it.
    async fn export_first(&mut self, project: Option<&str>) -> Result<(), FetchError> {
        if let Some(export) = project.and_then(|dir| self.selection.start_in(dir))
            && self.append_part(export).await?
        {
            return Ok(());
        }

        self.files = Budget::new(self.files.limit);
        let read_only = self.source.archive("", self.files).await?;
        self.files.spend(read_only.metadata()?.len())?;
        let path = format!("/proc/self/fd/{}", read_only.as_raw_fd());
        self.file = File::options().read(true).write(true).open(path)?;
        Ok(())
    }

    /// Appends the commit's files at and below `paths`, which need not exist. If that is too much work,
    /// replaces the archive's contents with the whole commit, without submodules and LFS files.
    ///
    /// # Errors
    /// Fails if the commit is malformed or the files exceed the limit.
    pub async fn export(&mut self, paths: &[PathBuf]) -> Result<(), FetchError> {
        if let Some(export) = self.selection.start(paths)
            && self.append_part(export).await?
        {
            return Ok(());
        }

        self.file.set_len(0)?;
        self.files = Budget::new(self.files.limit);
        self.submodules.clear();
        self.submodule_attempts = 0;
        let whole = self.source.archive("", self.files).await?;
        self.append_archive(whole).await
    }

    /// Runs `export`. Returns `false` if the whole commit must be exported instead, which also reports
    /// what is wrong with a malformed commit.
    async fn append_part(&mut self, export: Export) -> Result<bool, FetchError> {
        let mut listing = Some(String::new());
        if !export.dirs.is_empty() {
            listing = self.source.list(&export.dirs).await;
        }
        let addition = listing.and_then(|listing| self.selection.finish(export, &listing));
        let Some(addition) = addition else { return Ok(false) };
        let Ok(entries) = addition.pack_entries() else { return Ok(false) };
        self.append(entries.len() as u64, move |file| file.write_all(&entries)).await?;

        if !addition.paths.is_empty() {
            let archive = match self.source.archive_part(&addition, self.files).await {
                Err(FetchError::InvalidCommit(_)) => return Ok(false),
                archive => archive?,
            };
            self.append_archive(archive).await?;
        }
        Ok(true)
    }

    async fn append_archive(&mut self, mut archive: File) -> Result<(), FetchError> {
        let bytes = archive.metadata()?.len();
        self.append(bytes, move |file| io::copy(&mut archive, file).map(drop)).await
    }

    /// Returns a descriptor of the archive, which also sees later additions.
    ///
    /// # Errors
    /// Fails if the process has too many open files.
    pub fn descriptor(&self) -> Result<OwnedFd, FetchError> {
        Ok(self.file.try_clone()?.into())
    }

    /// Appends the files of the submodule at `path`, without its own submodules. The source's
    /// credentials are used only if its `grants` name the submodule's repository.
    ///
    /// # Errors
    /// Fails if the submodule is on another server, needs a grant, cannot be fetched or exceeds a limit.
    pub async fn add_submodule(
        &mut self,
        path: &Path,
        grants: &[String],
    ) -> Result<(), FetchError> {
        self.submodule_attempts += 1;
        if self.submodule_attempts > MAX_SUBMODULES {
            return Err(FetchError::TooManySubmodules(MAX_SUBMODULES));
        }
        let (root, parent) = self.owner(path);
        let inner = path.strip_prefix(root).ok().and_then(Path::to_str);
        let (prefix, inner) = path.to_str().zip(inner).ok_or(SubmoduleError::Path)?;
        let (remote, id) = submodule::locate(&self.source.remote, parent, inner).await?;

        let has_credentials = remote.basic_auth.is_some() || remote.parts.scheme == GitScheme::Ssh;
        let missing_grant = submodule::missing_grant(grants, &remote.parts.path);
        let (repository, archive) = match missing_grant.filter(|_| has_credentials) {
            Some(grant) => self.fetch_without_credentials(remote, &id, prefix, grant).await?,
            None => self.fetch_with_credentials(remote, &id, prefix).await?,
        };
        self.append_archive(archive).await?;
        self.submodules.insert(path.to_owned(), repository);
        Ok(())
    }

    /// Appends the contents of pointer files. Each comes from the repository that has the pointer.
    ///
    /// # Errors
    /// Fails if an object cannot be fetched or the files exceed the limit.
    pub async fn add_lfs_files(&mut self, files: Vec<LfsFile>) -> Result<(), FetchError> {
        let bytes = files.iter().map(|file| file.object.size()).fold(0, u64::saturating_add);
        self.files.check(bytes)?;
        self.used_objects.extend(files.iter().map(|file| file.object.oid().to_owned()));

        let key = format!("{} lfs", self.scope);
        let store = self.client.cache.take(&key);
        let store =
            store.unwrap_or_else(|| CachedDir::new(Scratch::new(&self.client.node.data_dir)));
        let dir = store.scratch.subdir("lfs").map_err(io::Error::other)?;
        if command::usage(&dir).await?.bytes.saturating_add(bytes) > self.files.limit {
            tokio::task::block_in_place(|| lfs::retain(&dir, &self.used_objects))?;
        }

        // Only verified objects have their final name, so the next attempt can continue.
        let downloaded = self.download_lfs_files(&files, &dir).await;
        let stored_bytes = command::usage(&dir).await?.bytes;
        self.client.cache.keep(key, store.clone(), stored_bytes, self.files.limit);
        downloaded?;

        self.append(bytes, move |file| pack(&files, &dir, file)).await
    }

    /// Returns the innermost fetched repository that contains `path`, and its own path.
    fn owner<'a>(&'a self, path: &'a Path) -> (&'a Path, &'a Repository) {
        let mut parents = path.ancestors().skip(1);
        let found = parents.find_map(|parent| Some((parent, self.submodules.get(parent)?)));
        found.unwrap_or((Path::new(""), &self.source))
    }

    async fn fetch_with_credentials(
        &mut self,
        remote: RemoteRepository,
        id: &str,
        path: &str,
    ) -> Result<(Repository, File), FetchError> {
        // Some servers redirect to the URL with the suffix, and Git follows no redirect with a token.
        let with_suffix = submodule::with_git_suffix(&remote);
        let fetched = self.fetch_submodule(remote, id, path).await;
        let has_failed = matches!(fetched, Err(FetchError::Remote(_) | FetchError::Refused(_)));
        if let Some(remote) = with_suffix.filter(|_| has_failed)
            && let Ok(retried) = self.fetch_submodule(remote, id, path).await
        {
            return Ok(retried);
        }
        fetched
    }

    /// Fetches a public submodule. The error names the `grant` that the source lacks, and is permanent
    /// only if the server has refused the request.
    async fn fetch_without_credentials(
        &mut self,
        remote: RemoteRepository,
        id: &str,
        path: &str,
        grant: String,
    ) -> Result<(Repository, File), FetchError> {
        let subject = if remote.parts.scheme == GitScheme::Ssh {
            "using the source's deploy key for it"
        } else {
            let anonymous = RemoteRepository { basic_auth: None, ..remote };
            match self.fetch_submodule(anonymous, id, path).await {
                Err(FetchError::Refused(_)) => {}
                Err(FetchError::Remote(cause)) => {
                    let hint = format!("if it is private, it needs the grant {grant}");
                    return Err(FetchError::Remote(format!("{cause}; {hint}")));
                }
                fetched => return fetched,
            }
            "it cannot be read anonymously, and using the source's token for it"
        };
        let user = format!("{USER_PREFIX}{}", self.stack);
        Err(SubmoduleError::NotGranted { subject, grant, user }.into())
    }

    async fn fetch_submodule(
        &mut self,
        remote: RemoteRepository,
        id: &str,
        path: &str,
    ) -> Result<(Repository, File), FetchError> {
        let Self { client, scope, downloads, files, .. } = self;
        // What the token has fetched is out of reach once its grant is removed.
        let scope = format!("{scope} {}", remote.basic_auth.is_some());
        let url = remote.url.clone();
        let fetch = async {
            let repository =
                Repository::fetch(client, &scope, remote, id, Role::Submodule, downloads).await?;
            let prefix = format!("{path}/");
            let export = repository.archive(&prefix, *files);
            let (_, archive) = repository.read(downloads.limit, export).await?;
            Ok::<_, FetchError>((repository, archive))
        };
        match fetch.await {
            Err(FetchError::Remote(cause)) => Err(FetchError::Remote(format!("{url}: {cause}"))),
            Err(FetchError::Refused(cause)) => Err(FetchError::Refused(format!("{url}: {cause}"))),
            fetched => fetched,
        }
    }

    /// Downloads the objects that `dir` lacks.
    async fn download_lfs_files(
        &mut self,
        files: &[LfsFile],
        dir: &Path,
    ) -> Result<(), FetchError> {
        let mut seen = BTreeSet::<&LfsObject>::new();
        let mut missing = BTreeMap::<&Path, (&Repository, Vec<&LfsFile>)>::new();
        let mut downloads = self.downloads;
        for file in files {
            if seen.insert(&file.object) && !lfs::is_stored(dir, &file.object) {
                downloads.spend(file.object.size())?;
                let (root, repository) = self.owner(&file.path);
                missing.entry(root).or_insert((repository, Vec::new())).1.push(file);
            }
        }

        for (repository, files) in missing.into_values() {
            lfs::download(&self.client.node, &repository.remote, &files, dir, self.downloads)
                .await?;
        }
        self.downloads = downloads;
        Ok(())
    }

    /// Lets `write` append about `bytes`. If it fails, the archive stays as it was.
    async fn append(
        &mut self,
        bytes: u64,
        write: impl FnOnce(&mut File) -> io::Result<()> + Send + 'static,
    ) -> Result<(), FetchError> {
        self.files.spend(bytes)?;
        let mut disk = rustix::fs::fstatvfs(&self.file).map_err(io::Error::from)?;
        disk.f_bavail = disk.f_bavail.saturating_sub(bytes / disk.f_frsize.max(1));
        if !has_free_space(&disk) {
            return Err(FetchError::DiskFull);
        }

        let mut file = self.file.try_clone()?;
        let append = move || -> io::Result<()> {
            let end = file.seek(SeekFrom::End(0))?;
            let written = write(&mut file);
            if written.is_err() {
                file.set_len(end)?;
            }
            written
        };
        Ok(shoal_spawn::blocking(append).await.map_err(io::Error::other)??)
    }
}

/// Writes a tar archive of `files`, whose objects are in `dir`.
fn pack(files: &[LfsFile], dir: &Path, output: &mut File) -> io::Result<()> {
    let mut archive = tar::Builder::new(output);
    for file in files {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Regular);
        header.set_mode(file.mode);
        header.set_size(file.object.size());
        archive.append_data(&mut header, &file.path, File::open(dir.join(file.object.oid()))?)?;
    }
    archive.finish()
}
