//! Clones Git repositories for ADD and build contexts.
//!
//! Repositories are untrusted, and their contents influence what Git does. Git therefore runs as an
//! unprivileged user in an empty directory, without hooks or host configuration, and connects
//! through a [`Gate`].

use std::fs;
use std::io::{self, Read};
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use reqwest::Url;
use rustix::fs::ResolveFlags;
use shoal_files::truncate::excerpt;
use shoal_files::{Folder, remove_tree};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::Command;

use super::context::Opened;
use super::git_proxy::Gate;
use super::git_workdir::Workshop;
use crate::build::solve::builtin_args::is_true;
use crate::layer::has_room;
use crate::registry::Reach;
use crate::store::Inner;

/// Maximum bytes of Git's stderr to keep. The server can produce unlimited output.
const MOST_SAID: u64 = 64 << 10;
/// Shell wrapper that limits each Git process to 2 GiB. In a "Git bomb", a few nested trees expand
/// to millions of files.
const GIT: &str = r#"ulimit -d 2097152 2>/dev/null
command -v git >/dev/null && exec git "$@"
echo "git not found on this host; install it" >&2; exit 1"#;
const LOOK_AT_DISK: Duration = Duration::from_millis(100);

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
    folder: String,
    /// The expected commit hash or a prefix of it. Empty to accept any commit.
    pub(in crate::build) commit: String,
    /// Whether to keep the `.git` directory.
    keeps_git: bool,
    /// Whether to fetch submodules.
    has_parts: bool,
    /// An error in the URL's query string, reported when cloning.
    wrong: Option<QueryError>,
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
        if is_git { Self::at(text) } else { None }
    }

    /// Parses a build context URL, also accepting the `github.com/…` shorthand.
    pub(in crate::build) fn of_context(text: &str) -> Option<Self> {
        match text.starts_with("github.com/") {
            true => Self::at(&format!("https://{text}")),
            false => Self::parse(text),
        }
    }

    /// Parses the options in the URL's fragment and query (docs.docker.com, "Build context", "URL
    /// queries").
    fn at(text: &str) -> Option<Self> {
        let (address, fragment) = text.split_once('#').unwrap_or((text, ""));
        let (remote, query) = address.split_once('?').unwrap_or((address, ""));
        let (reference, folder) = fragment.split_once(':').unwrap_or((fragment, ""));
        let mut own = Self {
            remote: remote.to_owned(),
            reference: reference.to_owned(),
            folder: folder.to_owned(),
            commit: String::new(),
            keeps_git: false,
            has_parts: true,
            wrong: None,
        };
        for part in query.split('&').filter(|part| !part.is_empty()) {
            let (name, value) = part.split_once('=').unwrap_or((part, "true"));
            let value = percent_decode_str(value).decode_utf8_lossy().into_owned();
            if let Err(wrong) = own.ask(name, value) {
                own.wrong = Some(wrong);
            }
        }
        if own.reference.is_empty() {
            own.reference.clone_from(&own.commit);
        }
        // Git would treat a ref that starts with a dash as an option.
        (!own.reference.starts_with('-')).then_some(own)
    }

    /// Applies a query parameter. Fails if it is unknown or conflicts with an earlier value.
    fn ask(&mut self, name: &str, value: String) -> Result<(), QueryError> {
        let (field, value) = match name {
            "ref" => (&mut self.reference, value),
            "branch" => (&mut self.reference, format!("refs/heads/{value}")),
            "tag" => (&mut self.reference, format!("refs/tags/{value}")),
            "subdir" => (&mut self.folder, value),
            "commit" | "checksum" => (&mut self.commit, value),
            "keep-git-dir" => {
                self.keeps_git = is_true(&value);
                return Ok(());
            }
            "submodules" => {
                self.has_parts = is_true(&value);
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
    /// HTTP goes through a [`Gate`]. Other protocols connect directly, so their host is checked
    /// here. For `git://`, the host is replaced with its IP address to prevent DNS rebinding. SSH
    /// keeps the name for host key verification.
    async fn remote(&self, reach: &Reach) -> io::Result<(String, Option<Login>)> {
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
            let login = Login::take(&mut url);
            return Ok((if login.is_some() { url.into() } else { self.remote.clone() }, login));
        }
        Ok((self.elsewhere(reach).await?, None))
    }

    async fn elsewhere(&self, reach: &Reach) -> io::Result<String> {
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
        let own = usize::from(url.host_str().is_some_and(|host| host.starts_with('[')));
        if self.remote.matches('[').count() > own {
            return Err(io::Error::other("a Git URL may contain [ only at the start of the host"));
        }
        let found = reach.find(url.host_str().unwrap_or_default()).await?;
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
struct Login {
    /// The server's origin, without credentials.
    server: String,
    user: String,
    password: String,
}

impl Login {
    /// A credential helper that reads the environment variables (gitcredentials(7)).
    const HELPER: &str = "!f() { test \"$1\" = get && printf 'username=%s\\npassword=%s\\n' \"$LOGIN_USER\" \
                          \"$LOGIN_PASSWORD\"; }; f";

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
    workshop: Workshop,
    gate: Gate,
    login: Option<Login>,
}

impl Git {
    async fn run(&self, args: &[&str]) -> io::Result<()> {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", GIT, "git"]);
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
        if let Some(Login { server, .. }) = &self.login {
            command.arg("-c").arg(format!("credential.{server}.helper={}", Login::HELPER));
        }
        command.args(args).env_clear();
        command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command.env("ALL_PROXY", self.gate.url());
        if let Some(Login { user, password, .. }) = &self.login {
            command.env("LOGIN_USER", user).env("LOGIN_PASSWORD", password);
        }
        // HOME must not be the checkout: Git before 2.32 ignores GIT_CONFIG_GLOBAL and would load
        // its .gitconfig.
        command.env("HOME", "/nonexistent").env("GIT_TERMINAL_PROMPT", "0").env("LC_ALL", "C");
        command.env("GIT_CONFIG_NOSYSTEM", "1").env("GIT_CONFIG_GLOBAL", "/dev/null");
        command.env("GIT_SSH_COMMAND", "ssh -o BatchMode=yes -o StrictHostKeyChecking=yes");
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut git = self.workshop.spawn(command.kill_on_drop(true))?;
        // Make Git the first OOM victim instead of inheriting the agent's protection. It may
        // already have exited.
        let _ = git.id().map(|pid| fs::write(format!("/proc/{pid}/oom_score_adj"), "1000"));
        let ended = async {
            let said = match git.stderr.take() {
                Some(stderr) => beginning(stderr).await?,
                None => Vec::new(),
            };
            io::Result::Ok((git.wait().await?, said))
        };
        let (status, said) = tokio::select! {
            ended = ended => ended?,
            full = until_full(self.workshop.path()) => return Err(full),
        };
        match status.success() {
            true => Ok(()),
            false => Err(io::Error::other(match self.gate.refused() {
                Some(why) => excerpt(&why),
                None => excerpt(String::from_utf8_lossy(&said).trim()),
            })),
        }
    }

    /// Runs a fetch with `--depth 1`, falling back to a full fetch for dumb HTTP servers.
    async fn run_shallow(&self, args: &[&str], further: &[&str]) -> io::Result<()> {
        match self.run(&[args, &["--depth", "1"], further].concat()).await {
            Err(error) if error.to_string().contains("does not support shallow") => {
                self.run(&[args, further].concat()).await
            }
            ran => ran,
        }
    }
}

/// Waits until free space on the filesystem of `folder` drops below the reserve.
async fn until_full(folder: &Path) -> io::Error {
    loop {
        tokio::time::sleep(LOOK_AT_DISK).await;
        if rustix::fs::statvfs(folder).is_ok_and(|disk| !has_room(&disk)) {
            return io::Error::other(
                "no space left for the Git repository on the image store's disk",
            );
        }
    }
}

/// Returns the start of a process's output and discards the rest so that the process does not
/// block.
async fn beginning(mut words: impl AsyncRead + Unpin) -> io::Result<Vec<u8>> {
    let mut said = Vec::new();
    (&mut words).take(MOST_SAID).read_to_end(&mut said).await?;
    tokio::io::copy(&mut words, &mut tokio::io::sink()).await?;
    Ok(said)
}

/// Reads the checked-out commit without following symlinks, because the unprivileged Git user could
/// point HEAD at a root-only file.
fn head(workshop: &Path) -> io::Result<String> {
    const LONGEST: u64 = 128;
    let plain = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
    let file = Folder::at(workshop)?.regular_of_host(Path::new(".git/HEAD"), plain)?;
    io::read_to_string(file.ok_or(io::ErrorKind::InvalidData)?.take(LONGEST))
}

/// Clones a repository as a build context. The `.git` directory is kept only on request.
pub(in crate::build) async fn clone(
    store: &Inner,
    repository: &Repository,
    keep_git: bool,
    reach: &Reach,
) -> io::Result<Opened> {
    if let Some(wrong) = &repository.wrong {
        return Err(io::Error::other(wrong.clone()));
    }
    let (remote, login) = repository.remote(reach).await?;
    let workshop = Workshop::new(&store.content.workshops())?;
    let git = Git { workshop, gate: Gate::open(reach.clone()).await?, login };
    let Repository { reference, folder, commit, .. } = repository;
    let wanted = if reference.is_empty() { "HEAD" } else { reference };
    git.run(&["init", "-q", "."]).await?;
    let fetched = git.run_shallow(&["fetch", "-q"], &["--", &remote, wanted]).await;
    match fetched {
        Ok(()) => git.run(&["checkout", "-q", "FETCH_HEAD"]).await?,
        // Some servers do not allow fetching a commit by hash.
        Err(_) if wanted.len() >= 7 && wanted.bytes().all(|byte| byte.is_ascii_hexdigit()) => {
            let all = "+refs/*:refs/remotes/origin/*";
            git.run(&["fetch", "-q", "--", &remote, all]).await?;
            git.run(&["checkout", "-q", wanted, "--"]).await?
        }
        Err(error) => return Err(error),
    };
    if !commit.is_empty() {
        let own = head(git.workshop.path())?;
        if !own.starts_with(&commit.to_ascii_lowercase()) {
            let own = excerpt(own.trim());
            return Err(io::Error::other(format!("commit mismatch: expected {commit}, got {own}")));
        }
    }
    if repository.has_parts && git.workshop.path().join(".gitmodules").exists() {
        // Submodule URLs may be relative to the origin.
        git.run(&["config", "remote.origin.url", &remote]).await?;
        git.run_shallow(&["submodule", "-q", "update", "--checkout", "--init", "--recursive"], &[])
            .await?;
    }
    let Git { workshop, .. } = git;
    if !keep_git && !repository.keeps_git {
        remove_tree(&workshop.path().join(".git"))?;
    }
    let top = Folder::at(workshop.path())?;
    let folder = match folder.trim_matches('/') {
        "" => top,
        // Do not follow symlinks, which could escape the checkout.
        folder => top.plain(Path::new(folder))?,
    };
    Ok(Opened::of(folder, Some(Arc::new(workshop))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::build::source::fetch::is_address;

    #[tokio::test]
    async fn host_name_cannot_inject_git_config() {
        let repository = Repository::parse("http://u:p@a.helper=!sh;.example/a.git").unwrap();
        let error =
            repository.remote(&Reach::of_strangers(Arc::new(|_| false))).await.err().unwrap();
        assert!(error.to_string().contains("letters, digits"), "{error}");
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
            let Repository { remote, reference, folder, .. } = Repository::parse(text)?;
            Some((remote, reference, folder))
        };
        let of = |remote: &str, reference: &str, folder: &str| {
            Some((remote.to_owned(), reference.to_owned(), folder.to_owned()))
        };
        let app = "https://git.lan/app.git";
        assert_eq!(read(app), of(app, "", ""));
        assert_eq!(read("https://git.lan/app.git#v1:src/web"), of(app, "v1", "src/web"));
        assert_eq!(read("git@git.lan:team/app#:src"), of("git@git.lan:team/app", "", "src"));
        let asked = read("https://git.lan/app.git?tag=v1&subdir=src%2Fweb");
        assert_eq!(asked, of(app, "refs/tags/v1", "src/web"));
        assert_eq!(read("https://git.lan/app.git?commit=0123abc"), of(app, "0123abc", ""));
        for (asked, is_wrong) in
            [("?to=x", true), ("?tag=a#b", true), ("?tag=a#refs/tags/a", false), ("?ref=a", false)]
        {
            let repository = Repository::parse(&format!("{app}{asked}")).unwrap();
            assert_eq!(repository.wrong.is_some(), is_wrong, "{asked}");
        }
        let context = Repository::of_context("github.com/team/app#v1").unwrap();
        assert_eq!((&*context.remote, &*context.reference), ("https://github.com/team/app", "v1"));
        assert_eq!(read("github.com/team/app"), None);
        assert_eq!(read("https://git.lan/app.tar.gz"), None);
        assert_eq!(read("https://git.lan/app.git#--upload-pack=x"), None);
        assert_eq!(read("app.git"), None);
        assert!(is_address("http://git.lan/file") && !is_address("http"));
    }

    #[tokio::test]
    async fn long_stderr_is_drained_and_truncated() {
        let mut words = tokio::io::repeat(b'x').take(3 * MOST_SAID);
        assert_eq!(beginning(&mut words).await.unwrap().len() as u64, MOST_SAID);
        assert_eq!(words.limit(), 0);
    }

    #[tokio::test]
    async fn rejects_remotes_on_local_host() {
        let reach = Reach::of_strangers(Arc::new(|_| false));
        for near in [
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
            let repository = Repository::parse(near).unwrap();
            assert!(repository.remote(&reach).await.is_err(), "{near}");
        }
        for far in ["git://192.0.2.1/app", "ssh://git@192.0.2.1:2222/app", "git@192.0.2.1:app"] {
            assert_eq!(Repository::parse(far).unwrap().remote(&reach).await.unwrap().0, far);
        }
    }

    #[tokio::test]
    async fn credentials_stay_off_command_line() {
        let reach = Reach::of_strangers(Arc::new(|_| false));
        let repository = Repository::parse("https://ann:p%40ss@git.lan:8443/app.git#v1").unwrap();
        let (remote, login) = repository.remote(&reach).await.unwrap();
        assert_eq!(remote, "https://git.lan:8443/app.git");
        let Login { server, user, password } = login.unwrap();
        assert_eq!((&*server, &*user, &*password), ("https://git.lan:8443", "ann", "p@ss"));
        // Run the helper the way Git would.
        let mut ask = std::process::Command::new("sh");
        ask.args(["-c", &format!("{} get", &Login::HELPER[1..])]);
        ask.env("LOGIN_USER", user).env("LOGIN_PASSWORD", password);
        assert_eq!(ask.output().unwrap().stdout, b"username=ann\npassword=p@ss\n");
    }
}
