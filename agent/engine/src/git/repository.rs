//! Fetches one commit into a bare repository, and reads it from there.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use shoal_files::SafeDir;
use shoal_files::truncate_text::excerpt;
use shoal_proto::v1::GitCommit;

use super::cache::CachedDir;
use super::command::{self, Budget, Limits, OUTPUT_DIR, REPOSITORY_DIR, git, run};
use super::selection::Addition;
use super::transport::Transport;
use super::{FetchError, GitClient, RemoteRepository, SHA256_DIGITS, is_commit_id};
use crate::helper::scratch::Scratch;
use crate::helper::{HelperCommand, MountAccess};

const ARCHIVE_FILE: &str = "files.tar";
/// A smaller repository of a source is quickly fetched again and exported whole.
const MIN_LARGE_BYTES: u64 = 1 << 20;
/// Each fetch adds a pack. A repository with more files is deleted rather than repacked.
const MAX_CACHED_FILES: u64 = 150;
/// Keeps Git from reading wildcards and magic words in the names of a commit.
const LITERAL_PATHS: &str = "--literal-pathspecs";
/// Asks for the whole history, also in a shallow repository (git-fetch(1), `--unshallow`).
const FULL_DEPTH: &str = "--depth=2147483647";

/// The role of a repository in its source.
#[derive(Clone, Copy)]
pub(super) enum Role<'a> {
    /// The source's own repository, with its branch or tag.
    Source(&'a str),
    Submodule,
}

/// A repository that has the commit `id`.
#[derive(Clone)]
pub(super) struct Repository {
    client: GitClient,
    pub(super) remote: RemoteRepository,
    pub(super) id: String,
    dir: PathBuf,
    /// Keeps `dir` from being deleted.
    cached: CachedDir,
    /// The key under which the repository is cached, if it is worth that.
    cache_key: Option<String>,
    bytes: u64,
}

impl Repository {
    /// Fetches the commit `id`, and charges `downloads` for it. `scope` separates the caches.
    pub(super) async fn fetch(
        client: &GitClient,
        scope: &str,
        remote: RemoteRepository,
        id: &str,
        role: Role<'_>,
        downloads: &mut Budget,
    ) -> Result<Self, FetchError> {
        if !is_commit_id(id) {
            return Err(FetchError::InvalidCommit(format!("{id:?} is not a commit ID")));
        }
        let key = format!("{scope} {}", remote.url);
        let cached = client.cache.take(&key);
        let cached = cached.unwrap_or_else(|| CachedDir::new(Scratch::new(&client.node.data_dir)));
        let dir = cached.scratch.subdir("git").map_err(io::Error::other)?;
        if cached.commit.is_empty() {
            create(&dir, id)?;
        }
        let mut repository = Self {
            client: client.clone(),
            remote,
            id: id.to_owned(),
            dir,
            cached,
            cache_key: None,
            bytes: 0,
        };

        // The source's own repository is always asked, because that checks the credentials.
        let is_submodule = matches!(role, Role::Submodule);
        let before = command::usage(&repository.dir).await?;
        if !is_submodule || repository.cached.commit != id {
            repository.download(role, *downloads).await?;
        }
        let after = command::usage(&repository.dir).await?;
        downloads.spend(after.bytes.saturating_sub(before.bytes))?;

        id.clone_into(&mut repository.cached.commit);
        repository.bytes = after.bytes;
        let is_worth_caching = is_submodule || repository.is_large();
        repository.cache_key = (is_worth_caching && after.files <= MAX_CACHED_FILES).then_some(key);
        Ok(repository)
    }

    pub(super) fn is_large(&self) -> bool {
        self.bytes >= MIN_LARGE_BYTES
    }

    /// Describes the commit while `export` reads its files. If both succeed, caches the repository of a
    /// source with `fetch_limit`.
    pub(super) async fn read<T>(
        &self,
        fetch_limit: u64,
        export: impl Future<Output = Result<T, FetchError>>,
    ) -> Result<(GitCommit, T), FetchError> {
        let (commit, exported) = tokio::join!(self.describe(), export);
        let (commit, exported) = (commit?, exported?);
        if let Some(key) = self.cache_key.clone() {
            self.client.cache.keep(key, self.cached.clone(), self.bytes, fetch_limit);
        }
        Ok((commit, exported))
    }

    /// Runs a Git command that reads the repository. Returns its output, or `None` if it fails.
    pub(super) async fn query(&self, args: &[&str]) -> Result<Option<String>, FetchError> {
        let command = self.command(MountAccess::Read, args)?;
        let output = run(&self.client.node, command, Limits::Query).await?;
        Ok((output.code == 0).then_some(output.stdout))
    }

    /// Fetches the commit by its ID. Falls back to refs if the server refuses that.
    async fn download(&self, role: Role<'_>, budget: Budget) -> Result<(), FetchError> {
        let transport = Transport::open(&self.client.node, &self.remote).await?;
        let limits = Limits::Transfer { dir: &self.dir, budget };
        // The local ref lets the next fetch tell the server which objects it has.
        let single = |name: &str| vec![format!("+{name}:refs/fetched")];

        let by_id = self.fetch_command(Some("--depth=1"), &single(&self.id))?;
        let message = match transport.run(by_id, limits).await {
            Err(FetchError::Remote(message) | FetchError::Refused(message)) => message,
            fetched => return fetched.map(drop),
        };

        // Older protocols serve only refs, and static file servers only whole histories.
        let (depth, refspecs) = match role {
            Role::Source("") => ("--depth=1", single("HEAD")),
            Role::Source(reference) => ("--depth=1", single(reference)),
            Role::Submodule => {
                let all = ["heads", "tags"].map(|kind| format!("+refs/{kind}/*:refs/{kind}/*"));
                (FULL_DEPTH, all.to_vec())
            }
        };
        let is_static = message.contains("does not support shallow");
        let by_ref = self.fetch_command((!is_static).then_some(depth), &refspecs)?;
        transport.run(by_ref, limits).await.map(drop)
    }

    fn fetch_command(
        &self,
        depth: Option<&str>,
        refspecs: &[String],
    ) -> Result<HelperCommand, FetchError> {
        let mut args = vec!["fetch", "--quiet", "--no-tags", "--no-recurse-submodules"];
        args.extend(depth);
        args.extend(["--", self.remote.url.as_str()]);
        args.extend(refspecs.iter().map(String::as_str));
        self.command(MountAccess::Write, &args)
    }

    /// Reads the author and the subject of the commit.
    async fn describe(&self) -> Result<GitCommit, FetchError> {
        let id = &self.id;
        let revision = format!("{id}^{{commit}}");
        let output = self.query(&["log", "-1", "--format=%an%n%s", &revision, "--"]).await?;
        let missing = || FetchError::Remote(format!("the server did not send commit {id}"));
        let output = output.ok_or_else(missing)?;
        let (author, subject) = output.split_once('\n').unwrap_or_default();
        Ok(GitCommit { id: id.clone(), subject: excerpt(subject), author: excerpt(author) })
    }

    /// Lists the entries of the directories `dirs`, and their parents, for a
    /// [`Selection`](super::selection::Selection). Returns `None` if that fails.
    pub(super) async fn list(&self, dirs: &[String]) -> Option<String> {
        let dirs = Vec::from_iter(dirs.iter().map(|dir| format!("./{dir}/")));
        let mut args = vec![LITERAL_PATHS, "ls-tree", "-z", "-t", "-l", "--", self.id.as_str()];
        args.extend(dirs.iter().map(String::as_str));
        self.query(&args).await.ok()?
    }

    /// Returns a temporary tar archive of all the commit's files. Their names start with `prefix`.
    pub(super) async fn archive(&self, prefix: &str, budget: Budget) -> Result<File, FetchError> {
        self.write_archive(&[&format!("--prefix={prefix}")], &[], budget).await
    }

    /// Returns a temporary tar archive of the paths of `addition`.
    pub(super) async fn archive_part(
        &self,
        addition: &Addition,
        budget: Budget,
    ) -> Result<File, FetchError> {
        // To find the commit's attributes, Git reads all of its directories. A bare repository has
        // no others.
        let options = Vec::from_iter(addition.is_unconverted.then_some("--worktree-attributes"));
        self.write_archive(&options, &addition.paths, budget).await
    }

    async fn write_archive(
        &self,
        options: &[&str],
        paths: &[String],
        budget: Budget,
    ) -> Result<File, FetchError> {
        let scratch = Scratch::new(&self.client.node.data_dir);
        let dir = scratch.subdir("archive").map_err(io::Error::other)?;
        let target = format!("--output={OUTPUT_DIR}/{ARCHIVE_FILE}");
        let mut args = vec![LITERAL_PATHS, "archive", "--format=tar", target.as_str()];
        args.extend(options);
        args.extend(["--", self.id.as_str()]);
        args.extend(paths.iter().map(String::as_str));
        let mut command = self.command(MountAccess::Read, &args)?;
        command.mounts.push((dir.clone(), OUTPUT_DIR.into(), MountAccess::Write));

        let output =
            run(&self.client.node, command, Limits::Transfer { dir: &dir, budget }).await?;
        if output.code != 0 {
            return Err(FetchError::InvalidCommit(output.summary()));
        }
        let file = SafeDir::from_path(&dir)?.open_file(ARCHIVE_FILE.as_ref())?;
        Ok(file.ok_or_else(|| io::Error::other("the archive is not a regular file"))?)
    }

    fn command(&self, access: MountAccess, args: &[&str]) -> Result<HelperCommand, FetchError> {
        let mut command = git(args)?;
        command.env.push(("GIT_DIR".to_owned(), REPOSITORY_DIR.to_owned()));
        command.mounts.push((self.dir.clone(), REPOSITORY_DIR.into(), access));
        Ok(command)
    }
}

/// Creates a bare repository with the hash algorithm of `id` (gitrepository-layout(5)). `git init`
/// would need another container.
fn create(dir: &Path, id: &str) -> io::Result<()> {
    ["objects", "refs", "info"].iter().try_for_each(|name| fs::create_dir(dir.join(name)))?;
    let format = match id.len() {
        SHA256_DIGITS => "repositoryFormatVersion = 1\n[extensions]\nobjectFormat = sha256",
        _ => "repositoryFormatVersion = 0",
    };
    fs::write(dir.join("config"), format!("[core]\nbare = true\n{format}\n"))?;
    // The archive must have the same files as a checkout (gitattributes(5)).
    fs::write(dir.join("info/attributes"), "* -export-ignore -export-subst\n")?;
    fs::write(dir.join("HEAD"), "ref: refs/heads/main\n")
}
