//! Real Git repositories, served over HTTP, HTTPS and SSH from a test host.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use crate::{Agent, BackgroundProcess, Host, Output, Sshd, Switch, until};

/// A Git server on a host of its own. Dropping it deletes its repositories.
pub struct GitServer {
    http: Option<BackgroundProcess>,
    sshd: OnceLock<Sshd>,
    pub host: Host,
    dir: tempfile::TempDir,
}

/// A served repository with a working tree on the branch `main`. Clients see each commit at once.
#[derive(Clone)]
pub struct GitRepository {
    pub dir: PathBuf,
    /// An HTTP URL that needs no credentials.
    pub url: String,
    /// An HTTPS URL that needs [`GitServer::TOKEN`] and [`GitServer::ca_file`].
    pub private_url: String,
    /// An scp-style URL, which works once [`GitServer::sshd`] has been called.
    pub ssh_url: String,
}

/// One node with the API port and the busybox image, and a Git server.
pub struct GitFixture {
    pub agent: Agent,
    pub server: GitServer,
    pub switch: Switch,
}

impl GitFixture {
    #[must_use]
    pub fn start() -> Self {
        let switch = Switch::new();
        let mut agent = Agent::on(switch.host(1), crate::API_FLAGS);
        agent.restart();
        agent.import_busybox();
        Self { agent, server: GitServer::start(&switch), switch }
    }
}

fn must(command: &mut Command) -> String {
    let output = Output::of(command);
    assert_eq!(output.code, 0, "{command:?}: {output:?}");
    output.stdout.trim().to_owned()
}

impl GitServer {
    /// The password for paths under `/private`, with any user name.
    pub const TOKEN: &str = "git-token-5f2c81";
    /// The number of the server's host on the switch.
    pub const HOST_NUMBER: u8 = 40;
    /// The body of each webhook.
    pub const WEBHOOK_PAYLOAD: &str = r#"{"ref": "refs/heads/main"}"#;

    /// Starts serving HTTP and HTTPS on their default ports.
    #[must_use]
    pub fn start(switch: &Switch) -> Self {
        let host = switch.host(Self::HOST_NUMBER);
        let dir = tempfile::Builder::new().prefix("shoal-git-").tempdir().unwrap();
        let request = format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=git \
             -addext subjectAltName=IP:{} -keyout tls.key -out ca.pem",
            host.address()
        );
        must(Command::new("openssl").args(request.split(' ')).current_dir(&dir));
        let mut server = Self { http: None, sshd: OnceLock::new(), host, dir };
        server.start_http();
        server
    }

    /// Starts the HTTP server, with an empty list of requests.
    fn start_http(&mut self) {
        let mut python = self.host.command("python3");
        python.args(["-c", include_str!("git_server.py")]).arg(self.dir.path());
        python.args([self.host.address(), Self::TOKEN]).stdin(Stdio::null());
        let log = File::create(self.dir.path().join("log")).unwrap();
        self.http = Some(BackgroundProcess(python.stdout(log).spawn().unwrap()));
        until("the Git server listens", || self.log(), |log| log.starts_with("listening"));
    }

    /// Returns the requests that the HTTP server has answered, one per line.
    #[must_use]
    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap()
    }

    /// Returns the number of polls and fetches that were answered over HTTP and HTTPS.
    #[must_use]
    pub fn operations(&self) -> usize {
        self.log().matches("/info/refs?service=git-upload-pack 200").count()
    }

    /// Returns the path of the certificate that HTTPS clients must trust.
    #[must_use]
    pub fn ca_file(&self) -> String {
        self.dir.path().join("ca.pem").display().to_string()
    }

    /// Returns the SSH server, which starts with the first call.
    pub fn sshd(&self) -> &Sshd {
        self.sshd.get_or_init(|| Sshd::start(&self.host))
    }

    /// Sends a webhook with `header` to the API port of `agent`, and returns the HTTP status.
    #[must_use]
    pub fn send_webhook(&self, agent: &Agent, stack: &str, header: &str) -> u16 {
        let mut curl = self.host.command("curl");
        curl.args(["-sSk", "-o", "/dev/null", "-w", "%{http_code}", "-H", header]);
        curl.args(["-H", "Content-Type: application/json", "-d", Self::WEBHOOK_PAYLOAD]);
        must(curl.arg(format!("{}/hooks/git/{stack}", agent.api_url()))).parse().unwrap()
    }

    /// Stores an LFS object for all repositories, and returns its pointer file.
    #[must_use]
    pub fn store_lfs_object(&self, contents: &str) -> String {
        let upload = self.dir.path().join("upload");
        fs::write(&upload, contents).unwrap();
        let sum = must(Command::new("sha256sum").arg(&upload));
        let (oid, size) = (&sum[..64], contents.len());
        fs::rename(upload, self.dir.path().join(oid)).unwrap();
        format!("version https://git-lfs.github.com/spec/v1\noid sha256:{oid}\nsize {size}\n")
    }

    /// Creates a repository without commits.
    #[must_use]
    pub fn repository(&self, name: &str) -> GitRepository {
        let (dir, address) =
            (self.dir.path().join(format!("repos/{name}.git")), self.host.address());
        fs::create_dir_all(&dir).unwrap();
        let repository = GitRepository {
            url: format!("http://{address}/{name}.git"),
            private_url: format!("https://{address}/private/{name}.git"),
            ssh_url: format!("root@{address}:{}", dir.display()),
            dir,
        };
        repository.git(&["init", "--quiet", "--initial-branch=main"]);
        repository
    }
}

impl GitRepository {
    /// Runs `git` in the working tree, asserts that it succeeds and returns its trimmed output.
    pub fn git(&self, args: &[&str]) -> String {
        let mut git = Command::new("git");
        git.current_dir(&self.dir).env("GIT_CONFIG_GLOBAL", "/dev/null");
        must(git.args(["-c", "user.name=Ann", "-c", "user.email=ann@example.com"]).args(args))
    }

    /// Writes `files` as pairs of path and text, commits the working tree and returns the commit ID.
    pub fn commit(&self, subject: &str, files: &[(&str, &str)]) -> String {
        for (path, text) in files {
            fs::create_dir_all(self.dir.join(Path::new(path).parent().unwrap())).unwrap();
            fs::write(self.dir.join(path), text).unwrap();
        }
        self.git(&["add", "--all"]);
        self.git(&["commit", "--quiet", "--allow-empty", "--message", subject]);
        self.git(&["rev-parse", "HEAD"])
    }

    /// Commits like [`Self::commit`], but to `branch`. A new branch starts from `main`, and clients
    /// never see it without the commit.
    pub fn commit_to(&self, branch: &str, subject: &str, files: &[(&str, &str)]) -> String {
        let is_new = self.git(&["branch", "--list", branch]).is_empty();
        let dir = tempfile::Builder::new().prefix("shoal-branch-").tempdir().unwrap();
        let path = dir.path().to_str().unwrap();
        self.git(&["worktree", "add", "--detach", path, if is_new { "main" } else { branch }]);

        let commit = Self { dir: dir.path().to_owned(), ..self.clone() }.commit(subject, files);
        self.git(&["branch", "--force", branch, &commit]);
        self.git(&["worktree", "remove", path]);
        commit
    }

    /// Deletes `branch`, even if it is not merged.
    pub fn delete_branch(&self, branch: &str) {
        self.git(&["branch", "--delete", "--force", branch]);
    }
}
