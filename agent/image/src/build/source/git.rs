//! Git repositories that ADD and contexts name.
//!
//! A repository is somebody else's, and git does much by what is in one. So it runs as nobody, in a folder that has
//! nothing else in it, without hooks and without what the host's configuration says, and connects by a [`Gate`].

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

/// Of what git says: its server has a part in that, and may go on without end.
const MOST_SAID: u64 = 64 << 10;
/// With 2 GiB for each of its processes: a few trees that name each other mean millions of files.
const GIT: &str = r#"ulimit -d 2097152 2>/dev/null
command -v git >/dev/null && exec git "$@"
echo "this host has no git; install it" >&2; exit 1"#;
const LOOK_AT_DISK: Duration = Duration::from_millis(100);

/// A git repository, as people write it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::build) struct Repository {
    remote: String,
    /// A branch, a tag or a commit; empty: the usual branch.
    pub(in crate::build) reference: String,
    /// In it; empty: all.
    folder: String,
    /// The beginning of the commit that it has to be; empty: any.
    pub(in crate::build) commit: String,
    /// With its history.
    keeps_git: bool,
    /// With the repositories that it has as parts.
    has_parts: bool,
    /// What is wrong with what its address asks for.
    wrong: Option<String>,
}

impl Repository {
    /// Reads `https://….git#REFERENCE:FOLDER`, `git@HOST:PATH` and the like; none for other addresses.
    pub(in crate::build) fn parse(text: &str) -> Option<Self> {
        let remote = text.split(['#', '?']).next().unwrap_or_default();
        let is_web = remote.starts_with("http://") || remote.starts_with("https://");
        let is_git = match is_web {
            true => remote.trim_end_matches('/').ends_with(".git"),
            false => ["git://", "ssh://", "git@"].iter().any(|scheme| remote.starts_with(scheme)),
        };
        if is_git { Self::at(text) } else { None }
    }

    /// The same for a context, which nothing else can be when it begins so.
    pub(in crate::build) fn of_context(text: &str) -> Option<Self> {
        match text.starts_with("github.com/") {
            true => Self::at(&format!("https://{text}")),
            false => Self::parse(text),
        }
    }

    /// What is asked for stands behind a `#` or a `?` (docs.docker.com, "Build context", "URL queries").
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
        // What begins with a dash would be an option.
        (!own.reference.starts_with('-')).then_some(own)
    }

    /// Takes a part of its address's query. What can be said in several ways is said once.
    fn ask(&mut self, name: &str, value: String) -> Result<(), String> {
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
            _ => {
                let known = "ref, branch, tag, commit, subdir, keep-git-dir and submodules";
                let name = excerpt(name);
                return Err(format!("its address can't ask for {name}: there are {known}"));
            }
        };
        let old = std::mem::replace(field, value);
        if old.is_empty() || old == *field {
            return Ok(());
        }
        Err(format!("its address asks for {} as well as {}", excerpt(&old), excerpt(field)))
    }

    /// What git is told to fetch, and by which login. By HTTP it goes through a [`Gate`]. Elsewhere it goes by itself,
    /// and so only where it may: the address takes the place of a name, which could have another by then. Ssh needs the
    /// name, to know the host's key.
    async fn remote(&self, reach: &Reach) -> io::Result<(String, Option<Login>)> {
        if self.remote.starts_with("http") {
            let mut url = Url::parse(&self.remote).map_err(io::Error::other)?;
            // It becomes a part of a setting's name, which git takes to end at a `=`.
            let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
            if url.domain().is_some_and(|name| !name.bytes().all(is_plain)) {
                return Err(io::Error::other(
                    "its host's name has letters, digits, . - and _ alone",
                ));
            }
            let login = Login::take(&mut url);
            return Ok((if login.is_some() { url.into() } else { self.remote.clone() }, login));
        }
        Ok((self.elsewhere(reach).await?, None))
    }

    async fn elsewhere(&self, reach: &Reach) -> io::Result<String> {
        // Git decodes it before it looks for the host.
        if self.remote.contains('%') {
            return Err(io::Error::other("the address of a git:// or ssh repository has no %"));
        }
        let url = match self.remote.strip_prefix("git@") {
            Some(rest) => format!("ssh://git@{}", rest.replacen(':', "/", 1)),
            None => self.remote.clone(),
        };
        let mut url = Url::parse(&url).map_err(io::Error::other)?;
        // And takes what is in brackets for the host, wherever that stands.
        let own = usize::from(url.host_str().is_some_and(|host| host.starts_with('[')));
        if self.remote.matches('[').count() > own {
            return Err(io::Error::other("the address of a repository has a [ only before a host"));
        }
        let found = reach.find(url.host_str().unwrap_or_default()).await?;
        match found.first() {
            Some(address) if self.remote.starts_with("git://") => {
                let set = url.set_ip_host(address.ip());
                set.map_err(|()| io::Error::other("it names no host"))?;
                Ok(url.into())
            }
            _ => Ok(self.remote.clone()),
        }
    }
}

/// A login that an address has in it. Whoever is on this host sees what programs are called with, so git gets it as
/// variables.
struct Login {
    /// The address of the server, without it.
    server: String,
    user: String,
    password: String,
}

impl Login {
    /// Tells git (gitcredentials(7)) what the variables say.
    const HELPER: &str = "!f() { test \"$1\" = get && printf 'username=%s\\npassword=%s\\n' \"$LOGIN_USER\" \
                          \"$LOGIN_PASSWORD\"; }; f";

    fn take(url: &mut Url) -> Option<Self> {
        let plain = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let (user, password) = (plain(url.username()), plain(url.password().unwrap_or_default()));
        if user.is_empty() && password.is_empty() {
            return None;
        }
        // An address of HTTP can have both.
        let _ = (url.set_username(""), url.set_password(None));
        Some(Self { server: url.origin().ascii_serialization(), user, password })
    }
}

/// Git at work.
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
        // Only the remote was looked at: parts that a repository has elsewhere come through the gate.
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
        // Not the repository's folder: git before 2.32 knows no GIT_CONFIG_GLOBAL, and would obey a .gitconfig there.
        command.env("HOME", "/nonexistent").env("GIT_TERMINAL_PROMPT", "0").env("LC_ALL", "C");
        command.env("GIT_CONFIG_NOSYSTEM", "1").env("GIT_CONFIG_GLOBAL", "/dev/null");
        command.env("GIT_SSH_COMMAND", "ssh -o BatchMode=yes -o StrictHostKeyChecking=yes");
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut git = self.workshop.spawn(command.kill_on_drop(true))?;
        // It is the first to go when the host has no memory left, not the last as the agent is. It may have ended already.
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

    /// Runs what fetches, without history where the server can leave that out: one of plain files can't.
    async fn run_shallow(&self, args: &[&str], further: &[&str]) -> io::Result<()> {
        match self.run(&[args, &["--depth", "1"], further].concat()).await {
            Err(error) if error.to_string().contains("does not support shallow") => {
                self.run(&[args, further].concat()).await
            }
            ran => ran,
        }
    }
}

/// Returns when a folder's disk has no more than what is to stay free.
async fn until_full(folder: &Path) -> io::Error {
    loop {
        tokio::time::sleep(LOOK_AT_DISK).await;
        if rustix::fs::statvfs(folder).is_ok_and(|disk| !has_room(&disk)) {
            return io::Error::other("no space left for the repository on the images' disk");
        }
    }
}

/// What a program says first. The rest is passed over, so that it goes on.
async fn beginning(mut words: impl AsyncRead + Unpin) -> io::Result<Vec<u8>> {
    let mut said = Vec::new();
    (&mut words).take(MOST_SAID).read_to_end(&mut said).await?;
    tokio::io::copy(&mut words, &mut tokio::io::sink()).await?;
    Ok(said)
}

/// The commit that is checked out. The folder is nobody's, who may have put a link to a file of root's there.
fn head(workshop: &Path) -> io::Result<String> {
    const LONGEST: u64 = 128;
    let plain = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
    let file = Folder::at(workshop)?.regular_of_host(Path::new(".git/HEAD"), plain)?;
    io::read_to_string(file.ok_or(io::ErrorKind::InvalidData)?.take(LONGEST))
}

/// The files of a repository; with its history in `.git` only where that is asked for.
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
        // Not every server gives a commit by its number alone.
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
            return Err(io::Error::other(format!("it is at commit {own}: want {commit}")));
        }
    }
    if repository.has_parts && git.workshop.path().join(".gitmodules").exists() {
        // Their addresses may be relative to this one.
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
        // No link of the repository's leads out of it.
        folder => top.plain(Path::new(folder))?,
    };
    Ok(Opened::of(folder, Some(Arc::new(workshop))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::build::source::fetch::is_address;

    #[tokio::test]
    async fn a_hosts_name_sets_nothing_for_git() {
        let repository = Repository::parse("http://u:p@a.helper=!sh;.example/a.git").unwrap();
        let error =
            repository.remote(&Reach::of_strangers(Arc::new(|_| false))).await.err().unwrap();
        assert!(error.to_string().contains("letters, digits"), "{error}");
    }

    #[test]
    fn a_head_is_read_through_no_link() {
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
    fn repositories_are_told_from_files() {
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
    async fn a_server_that_says_much_is_heard_to_its_end_and_not_remembered() {
        let mut words = tokio::io::repeat(b'x').take(3 * MOST_SAID);
        assert_eq!(beginning(&mut words).await.unwrap().len() as u64, MOST_SAID);
        assert_eq!(words.limit(), 0);
    }

    #[tokio::test]
    async fn no_repository_is_this_nodes() {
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
    async fn a_login_is_in_no_address_that_git_is_called_with() {
        let reach = Reach::of_strangers(Arc::new(|_| false));
        let repository = Repository::parse("https://ann:p%40ss@git.lan:8443/app.git#v1").unwrap();
        let (remote, login) = repository.remote(&reach).await.unwrap();
        assert_eq!(remote, "https://git.lan:8443/app.git");
        let Login { server, user, password } = login.unwrap();
        assert_eq!((&*server, &*user, &*password), ("https://git.lan:8443", "ann", "p@ss"));
        // What git itself makes of the helper.
        let mut ask = std::process::Command::new("sh");
        ask.args(["-c", &format!("{} get", &Login::HELPER[1..])]);
        ask.env("LOGIN_USER", user).env("LOGIN_PASSWORD", password);
        assert_eq!(ask.output().unwrap().stdout, b"username=ann\npassword=p@ss\n");
    }
}
