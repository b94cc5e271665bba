//! Clones Git repositories for ADD and build contexts.
//!
//! Repositories are untrusted, and their contents influence what Git does. Git therefore runs as an
//! unprivileged user in an empty directory, without hooks or host configuration, and connects
//! through a [`GitProxy`].

use std::fs;
use std::io::{self, Read};
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use reqwest::Url;
use rustix::fs::ResolveFlags;
use shoal_files::truncate_text::excerpt;
use shoal_files::{SafeDir, remove_tree};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::Command;

use super::context::OpenContext;
use super::git_proxy::GitProxy;
use super::git_workdir::GitWorkdir;
use crate::build::solve::builtin_args::is_true;
use crate::concurrency::blocking::run_blocking;
use crate::layer::has_free_space;
use crate::registry::SsrfGuard;
use crate::store::Inner;

/// Maximum bytes of Git's stderr to keep. The server can produce unlimited output.
const MAX_STDERR_BYTES: u64 = 64 << 10;
/// Shell wrapper that limits each Git process to the number of KiB in its first argument. In a "Git
/// bomb", a few nested trees expand to millions of files.
const GIT_WRAPPER: &str = r#"ulimit -d "$1" 2>/dev/null; shift
command -v git >/dev/null && exec git "$@"
echo "git not found on this host; install it" >&2; exit 1"#;
const DISK_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Settings with which Git fits a limit of a few hundred MiB, whatever the size of the files.
const LOW_MEMORY_SETTINGS: [&str; 3] =
    ["core.bigFileThreshold=16m", "core.deltaBaseCacheLimit=32m", "pack.threads=1"];

/// The memory limit of each Git process that a build starts.
#[derive(Debug, Clone)]
pub struct GitMemoryLimit {
    /// The limit.
    pub bytes: u64,
    /// The limit and how to raise it, to follow "needs more than" in an error.
    pub description: String,
}

impl Default for GitMemoryLimit {
    fn default() -> Self {
        Self { bytes: 2 << 30, description: "2GiB of memory".to_owned() }
    }
}

/// An invalid query string in a Git URL.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
enum QueryError {
    #[error(
        "unknown query parameter {} in Git URL; valid values: ref, branch, tag, commit, subdir, \
         keep-git-dir and submodules",
        excerpt(.0)
    )]
    UnknownParameter(String),
    #[error("conflicting values in Git URL: {} and {}", excerpt(.0), excerpt(.1))]
    Conflict(String, String),
}

/// A parsed Git repository URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::build) struct Repository {
    remote: String,
    /// The branch, tag or commit. Empty for the default branch.
    pub(in crate::build) reference: String,
    /// The subdirectory to use. Empty for the repository root.
    dir: String,
    /// The expected commit hash or a prefix of it. Empty to accept any commit.
    pub(in crate::build) commit: String,
    /// Whether to keep the `.git` directory.
    keeps_git: bool,
    /// Whether to fetch submodules.
    submodules: bool,
    /// An error in the URL's query string, reported when cloning.
    query_error: Option<QueryError>,
}

impl Repository {
    /// Parses URLs such as `https://….git#REF:DIR` and `git@HOST:PATH`. Returns `None` if `text` is
    /// not a Git URL.
    pub(in crate::build) fn parse(text: &str) -> Option<Self> {
        let remote = text.split(['#', '?']).next().unwrap_or_default();
        let is_web = remote.starts_with("http://") || remote.starts_with("https://");
        let is_git = match is_web {
            true => remote.trim_end_matches('/').ends_with(".git"),
            false => ["git://", "ssh://", "git@"].iter().any(|scheme| remote.starts_with(scheme)),
        };
        if is_git { Self::parse_url(text) } else { None }
    }

    /// Parses a build context URL, also accepting the `github.com/…` shorthand.
    pub(in crate::build) fn parse_context(text: &str) -> Option<Self> {
        match text.starts_with("github.com/") {
            true => Self::parse_url(&format!("https://{text}")),
            false => Self::parse(text),
        }
    }

    /// Parses the options in the URL's fragment and query (docs.docker.com, "Build context", "URL
    /// queries").
    fn parse_url(text: &str) -> Option<Self> {
        let (address, fragment) = text.split_once('#').unwrap_or((text, ""));
        let (remote, query) = address.split_once('?').unwrap_or((address, ""));
        let (reference, dir) = fragment.split_once(':').unwrap_or((fragment, ""));
        let mut repository = Self {
            remote: remote.to_owned(),
            reference: reference.to_owned(),
            dir: dir.to_owned(),
            commit: String::new(),
            keeps_git: false,
            submodules: true,
            query_error: None,
        };

        for part in query.split('&').filter(|part| !part.is_empty()) {
            let (name, value) = part.split_once('=').unwrap_or((part, "true"));
            let value = percent_decode_str(value).decode_utf8_lossy().into_owned();
            if let Err(query_error) = repository.set_query_param(name, value) {
                repository.query_error = Some(query_error);
            }
        }

        if repository.reference.is_empty() {
            repository.reference.clone_from(&repository.commit);
        }
        // Git would treat a ref that starts with a dash as an option.
        (!repository.reference.starts_with('-')).then_some(repository)
    }

    /// Applies a query parameter. Fails if it is unknown or conflicts with an earlier value.
    fn set_query_param(&mut self, name: &str, value: String) -> Result<(), QueryError> {
        let (field, value) = match name {
            "ref" => (&mut self.reference, value),
            "branch" => (&mut self.reference, format!("refs/heads/{value}")),
            "tag" => (&mut self.reference, format!("refs/tags/{value}")),
            "subdir" => (&mut self.dir, value),
            "commit" | "checksum" => (&mut self.commit, value),
            "keep-git-dir" => {
                self.keeps_git = is_true(&value);
                return Ok(());
            }
            "submodules" => {
                self.submodules = is_true(&value);
                return Ok(());
            }
            _ => return Err(QueryError::UnknownParameter(name.to_owned())),
        };

        let old = std::mem::replace(field, value);
        if old.is_empty() || old == *field {
            return Ok(());
        }
        Err(QueryError::Conflict(old, field.clone()))
    }

    /// Returns the URL to fetch and any credentials removed from it.
    ///
    /// HTTP goes through a [`GitProxy`]. Other protocols connect directly, so their host is checked
    /// here. For `git://`, the host is replaced with its IP address to prevent DNS rebinding. SSH
    /// keeps the name for host key verification.
    async fn remote(&self, ssrf_guard: &SsrfGuard) -> io::Result<(String, Option<GitCredentials>)> {
        if self.remote.starts_with("http") {
            let mut url = Url::parse(&self.remote).map_err(io::Error::other)?;
            // The host becomes part of a config key, where a `=` would allow config injection.
            let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
            if url.domain().is_some_and(|name| !name.bytes().all(is_plain)) {
                return Err(io::Error::other(
                    "invalid host name in Git URL: only letters, digits, '.', '-' and '_' are \
                     allowed",
                ));
            }

            let credentials = GitCredentials::take(&mut url);
            return Ok((
                if credentials.is_some() { url.into() } else { self.remote.clone() },
                credentials,
            ));
        }

        Ok((self.checked_direct_remote(ssrf_guard).await?, None))
    }

    /// Checks the host of a `git://` or SSH remote against the SSRF policy and returns its URL.
    async fn checked_direct_remote(&self, ssrf_guard: &SsrfGuard) -> io::Result<String> {
        // Git percent-decodes the URL before extracting the host.
        if self.remote.contains('%') {
            return Err(io::Error::other("a git:// or SSH URL must not contain %"));
        }

        let url = match self.remote.strip_prefix("git@") {
            Some(rest) => format!("ssh://git@{}", rest.replacen(':', "/", 1)),
            None => self.remote.clone(),
        };
        let mut url = Url::parse(&url).map_err(io::Error::other)?;
        // Git also treats bracketed text anywhere in the URL as the host.
        let is_ipv6_host = url.host_str().is_some_and(|host| host.starts_with('['));
        let allowed_brackets = usize::from(is_ipv6_host);
        if self.remote.matches('[').count() > allowed_brackets {
            return Err(io::Error::other("a Git URL may contain [ only at the start of the host"));
        }

        let found = ssrf_guard.lookup(url.host_str().unwrap_or_default()).await?;
        match found.first() {
            Some(address) if self.remote.starts_with("git://") => {
                let set = url.set_ip_host(address.ip());
                set.map_err(|()| io::Error::other("Git URL has no host"))?;
                Ok(url.into())
            }
            _ => Ok(self.remote.clone()),
        }
    }
}

/// Credentials taken from a URL. They are passed to Git in environment variables because local
/// users can read command lines.
struct GitCredentials {
    /// The server's origin, without credentials.
    server: String,
    user: String,
    password: String,
}

impl GitCredentials {
    /// A credential helper that reads the environment variables (gitcredentials(7)).
    const HELPER: &str = "!f() { test \"$1\" = get && printf 'username=%s\\npassword=%s\\n' \"$LOGIN_USER\" \
                          \"$LOGIN_PASSWORD\"; }; f";

    /// Removes the user and password from `url` and returns them, if it has any.
    fn take(url: &mut Url) -> Option<Self> {
        let plain = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let (user, password) = (plain(url.username()), plain(url.password().unwrap_or_default()));
        if user.is_empty() && password.is_empty() {
            return None;
        }
        // These calls cannot fail for HTTP URLs.
        let _ = (url.set_username(""), url.set_password(None));
        Some(Self { server: url.origin().ascii_serialization(), user, password })
    }
}

/// The sandbox in which Git commands run.
struct Git {
    workdir: GitWorkdir,
    proxy: GitProxy,
    credentials: Option<GitCredentials>,
    memory: GitMemoryLimit,
}

impl Git {
    /// Builds a Git command with a memory limit and without the host's configuration.
    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", GIT_WRAPPER, "git"]).arg((self.memory.bytes / 1024).to_string());
        if self.memory.bytes < GitMemoryLimit::default().bytes {
            command.args(LOW_MEMORY_SETTINGS.map(|setting| ["-c", setting]).as_flattened());
        }
        command.args(["-c", "core.hooksPath=/dev/null", "-c", "core.fsmonitor=false"]);
        command.args(["-c", "protocol.allow=never"]);

        // Only the main remote has been checked, so submodules must use HTTP and go through the
        // proxy.
        let protocols: &[&str] = match args {
            ["fetch", ..] => &["http", "https", "ssh", "git"],
            _ => &["http", "https"],
        };
        for protocol in protocols {
            command.arg("-c").arg(format!("protocol.{protocol}.allow=always"));
        }
        if let Some(GitCredentials { server, .. }) = &self.credentials {
            command.arg("-c").arg(format!("credential.{server}.helper={}", GitCredentials::HELPER));
        }

        command.args(args).env_clear();
        command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command.env("ALL_PROXY", self.proxy.url());
        if let Some(GitCredentials { user, password, .. }) = &self.credentials {
            command.env("LOGIN_USER", user).env("LOGIN_PASSWORD", password);
        }
        // HOME must not be the checkout: Git before 2.32 ignores GIT_CONFIG_GLOBAL and would load
        // its .gitconfig.
        command.env("HOME", "/nonexistent").env("GIT_TERMINAL_PROMPT", "0").env("LC_ALL", "C");
        command.env("GIT_CONFIG_NOSYSTEM", "1").env("GIT_CONFIG_GLOBAL", "/dev/null");
        command.env("GIT_SSH_COMMAND", "ssh -o BatchMode=yes -o StrictHostKeyChecking=yes");
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        command
    }

    /// Runs Git to completion. Kills it if the disk runs out of space.
    async fn run(&self, args: &[&str]) -> io::Result<()> {
        shoal_findings::program::GIT.find().map_err(io::Error::other)?;
        let mut command = self.command(args);
        let mut git = self.workdir.spawn(command.kill_on_drop(true))?;
        // Make Git the first OOM victim instead of inheriting the agent's protection. It may
        // already have exited.
        let _ = git.id().map(|pid| fs::write(format!("/proc/{pid}/oom_score_adj"), "1000"));

        let exited = async {
            let output = match git.stderr.take() {
                Some(stderr) => read_truncated(stderr).await?,
                None => Vec::new(),
            };
            io::Result::Ok((git.wait().await?, output))
        };
        let (status, output) = tokio::select! {
            exited = exited => exited?,
            error = until_full(self.workdir.path()) => return Err(error),
        };

        if status.success() {
            return Ok(());
        }

        // Git has the same exit code for all fatal errors, so check the message.
        let lacks_memory = String::from_utf8_lossy(&output).contains("fatal: Out of memory");
        if lacks_memory {
            return Err(io::Error::other(format!(
                "the repository is too large: git needs more than {}",
                self.memory.description
            )));
        }

        Err(io::Error::other(match self.proxy.last_error() {
            Some(reason) => excerpt(&reason),
            None => excerpt(String::from_utf8_lossy(&output).trim()),
        }))
    }

    /// Fetches `revision` from `remote` and checks it out.
    async fn check_out(&self, remote: &str, revision: &str) -> io::Result<()> {
        let is_hash = revision.len() >= 7 && revision.bytes().all(|byte| byte.is_ascii_hexdigit());
        let fetched = self.run_shallow(&["fetch", "-q"], &["--", remote, revision]).await;
        match fetched {
            Ok(()) => self.run(&["checkout", "-q", "FETCH_HEAD"]).await,
            // Some servers do not allow fetching a commit by hash.
            Err(_) if is_hash => {
                let all = "+refs/*:refs/remotes/origin/*";
                self.run(&["fetch", "-q", "--", remote, all]).await?;
                self.run(&["checkout", "-q", revision, "--"]).await
            }
            Err(error) => Err(error),
        }
    }

    /// Runs a fetch with `--depth 1`, falling back to a full fetch for dumb HTTP servers.
    async fn run_shallow(&self, args: &[&str], trailing: &[&str]) -> io::Result<()> {
        match self.run(&[args, &["--depth", "1"], trailing].concat()).await {
            Err(error) if error.to_string().contains("does not support shallow") => {
                self.run(&[args, trailing].concat()).await
            }
            ran => ran,
        }
    }
}

/// Waits until free space on the filesystem of `dir` drops below the reserve.
async fn until_full(dir: &Path) -> io::Error {
    loop {
        tokio::time::sleep(DISK_CHECK_INTERVAL).await;
        if rustix::fs::statvfs(dir).is_ok_and(|disk| !has_free_space(&disk)) {
            return io::Error::other(
                "no space left for the Git repository on the image store's disk",
            );
        }
    }
}

/// Returns the start of a process's output and discards the rest so that the process does not
/// block.
async fn read_truncated(mut reader: impl AsyncRead + Unpin) -> io::Result<Vec<u8>> {
    let mut output = Vec::new();
    (&mut reader).take(MAX_STDERR_BYTES).read_to_end(&mut output).await?;
    tokio::io::copy(&mut reader, &mut tokio::io::sink()).await?;
    Ok(output)
}

/// Reads the checked-out commit without following symlinks, because the unprivileged Git user could
/// point HEAD at a root-only file.
fn head(workdir: &Path) -> io::Result<String> {
    const MAX_HEAD_BYTES: u64 = 128;
    let plain = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
    let file = SafeDir::from_path(workdir)?.resolve_file_checked(Path::new(".git/HEAD"), plain)?;
    io::read_to_string(file.ok_or(io::ErrorKind::InvalidData)?.take(MAX_HEAD_BYTES))
}

/// Clones a repository as a build context. The `.git` directory is kept only on request.
pub(in crate::build) async fn clone(
    store: &Inner,
    repository: &Repository,
    keep_git: bool,
    ssrf_guard: &SsrfGuard,
    memory: &GitMemoryLimit,
) -> io::Result<OpenContext> {
    if let Some(query_error) = &repository.query_error {
        return Err(io::Error::other(query_error.clone()));
    }

    let (remote, credentials) = repository.remote(ssrf_guard).await?;
    let workdir = GitWorkdir::new(&store.content.git_workdirs())?;
    let proxy = GitProxy::open(ssrf_guard.clone()).await?;
    let git = Git { workdir, proxy, credentials, memory: memory.clone() };

    let Repository { reference, dir, commit, .. } = repository;
    let revision = if reference.is_empty() { "HEAD" } else { reference };
    git.run(&["init", "-q", "."]).await?;
    git.check_out(&remote, revision).await?;
    if !commit.is_empty() {
        let actual = head(git.workdir.path())?;
        if !actual.starts_with(&commit.to_ascii_lowercase()) {
            let actual = excerpt(actual.trim());
            return Err(io::Error::other(format!(
                "commit mismatch: expected {commit}, got {actual}"
            )));
        }
    }

    if repository.submodules && git.workdir.path().join(".gitmodules").exists() {
        // Submodule URLs may be relative to the origin.
        git.run(&["config", "remote.origin.url", &remote]).await?;
        git.run_shallow(&["submodule", "-q", "update", "--checkout", "--init", "--recursive"], &[])
            .await?;
    }

    let Git { workdir, .. } = git;
    if !keep_git && !repository.keeps_git {
        run_blocking(|| remove_tree(&workdir.path().join(".git")))?;
    }

    let checkout = SafeDir::from_path(workdir.path())?;
    let dir = match dir.trim_matches('/') {
        "" => checkout,
        // Do not follow symlinks, which could escape the checkout.
        dir => checkout.open_dir_nofollow(Path::new(dir))?,
    };
    Ok(OpenContext::new(dir, Some(Arc::new(workdir))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::build::source::fetch::is_remote;

    #[tokio::test]
    async fn host_name_cannot_inject_git_config() {
        let repository = Repository::parse("http://u:p@a.helper=!sh;.example/a.git").unwrap();
        let error =
            repository.remote(&SsrfGuard::for_untrusted(Arc::new(|_| false))).await.err().unwrap();
        assert!(error.to_string().contains("letters, digits"), "{error}");
    }

    #[tokio::test]
    async fn git_fails_at_its_memory_limit_and_names_it() {
        if shoal_prereq::lacks_root() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let proxy = GitProxy::open(SsrfGuard::for_untrusted(Arc::new(|_| false))).await.unwrap();
        let memory = GitMemoryLimit { bytes: 32 << 20, description: "the limit".to_owned() };
        let workdir = GitWorkdir::new(dir.path()).unwrap();
        let git = Git { workdir, proxy, credentials: None, memory };
        git.run(&["init", "-q", "."]).await.unwrap();

        // Git reads a patch into memory as a whole.
        let error = git.run(&["apply", "/dev/zero"]).await.unwrap_err();
        assert!(error.to_string().contains("git needs more than the limit"), "{error}");
    }

    #[test]
    fn head_is_not_read_through_symlink() {
        let dir = tempfile::tempdir().unwrap();
        let at = |path: &str| dir.path().join(path);
        fs::create_dir(at(".git")).unwrap();
        fs::write(at(".git/HEAD"), "0123\n").unwrap();
        assert_eq!(head(dir.path()).unwrap(), "0123\n");
        fs::rename(at(".git/HEAD"), at("secret")).unwrap();
        std::os::unix::fs::symlink(at("secret"), at(".git/HEAD")).unwrap();
        head(dir.path()).unwrap_err();
    }

    #[test]
    fn parses_git_urls_and_rejects_others() {
        let read = |text: &str| {
            let Repository { remote, reference, dir, .. } = Repository::parse(text)?;
            Some((remote, reference, dir))
        };
        let of = |remote: &str, reference: &str, dir: &str| {
            Some((remote.to_owned(), reference.to_owned(), dir.to_owned()))
        };
        let app = "https://git.lan/app.git";
        assert_eq!(read(app), of(app, "", ""));
        assert_eq!(read("https://git.lan/app.git#v1:src/web"), of(app, "v1", "src/web"));
        assert_eq!(read("git@git.lan:team/app#:src"), of("git@git.lan:team/app", "", "src"));
        let with_query = read("https://git.lan/app.git?tag=v1&subdir=src%2Fweb");
        assert_eq!(with_query, of(app, "refs/tags/v1", "src/web"));
        assert_eq!(read("https://git.lan/app.git?commit=0123abc"), of(app, "0123abc", ""));
        for (with_query, is_wrong) in
            [("?to=x", true), ("?tag=a#b", true), ("?tag=a#refs/tags/a", false), ("?ref=a", false)]
        {
            let repository = Repository::parse(&format!("{app}{with_query}")).unwrap();
            assert_eq!(repository.query_error.is_some(), is_wrong, "{with_query}");
        }
        let context = Repository::parse_context("github.com/team/app#v1").unwrap();
        assert_eq!((&*context.remote, &*context.reference), ("https://github.com/team/app", "v1"));
        assert_eq!(read("github.com/team/app"), None);
        assert_eq!(read("https://git.lan/app.tar.gz"), None);
        assert_eq!(read("https://git.lan/app.git#--upload-pack=x"), None);
        assert_eq!(read("app.git"), None);
        assert!(is_remote("http://git.lan/file") && !is_remote("http"));
    }

    #[tokio::test]
    async fn long_stderr_is_drained_and_truncated() {
        let mut reader = tokio::io::repeat(b'x').take(3 * MAX_STDERR_BYTES);
        assert_eq!(read_truncated(&mut reader).await.unwrap().len() as u64, MAX_STDERR_BYTES);
        assert_eq!(reader.limit(), 0);
    }

    #[tokio::test]
    async fn rejects_remotes_on_local_host() {
        let ssrf_guard = SsrfGuard::for_untrusted(Arc::new(|_| false));
        for local in [
            "git://127.0.0.1/app",
            "git://localhost:9418/app",
            "git://[::1]/app",
            "git://2130706433/app",
            "ssh://git@127.0.0.1/app",
            "ssh://127.0.0.1%2Fx@git.lan/app",
            "ssh://192.0.2.1/@[127.0.0.1]:7777/app",
            "git@localhost:app",
            "git@192.0.2.1@127.0.0.1:app",
        ] {
            let repository = Repository::parse(local).unwrap();
            assert!(repository.remote(&ssrf_guard).await.is_err(), "{local}");
        }
        for external in ["git://192.0.2.1/app", "ssh://git@192.0.2.1:2222/app", "git@192.0.2.1:app"]
        {
            assert_eq!(
                Repository::parse(external).unwrap().remote(&ssrf_guard).await.unwrap().0,
                external
            );
        }
    }

    #[tokio::test]
    async fn credentials_stay_off_command_line() {
        let ssrf_guard = SsrfGuard::for_untrusted(Arc::new(|_| false));
        let repository = Repository::parse("https://ann:p%40ss@git.lan:8443/app.git#v1").unwrap();
        let (remote, credentials) = repository.remote(&ssrf_guard).await.unwrap();
        assert_eq!(remote, "https://git.lan:8443/app.git");
        let GitCredentials { server, user, password } = credentials.unwrap();
        assert_eq!((&*server, &*user, &*password), ("https://git.lan:8443", "ann", "p@ss"));
        // Run the helper the way Git would.
        let mut helper = std::process::Command::new("sh");
        helper.args(["-c", &format!("{} get", &GitCredentials::HELPER[1..])]);
        helper.env("LOGIN_USER", user).env("LOGIN_PASSWORD", password);
        assert_eq!(helper.output().unwrap().stdout, b"username=ann\npassword=p@ss\n");
    }
}
