//! A real Gitea server, which scripts/acceptance.sh installs.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};

use crate::{BackgroundProcess, Host, Output, test_artifact, until};

const PORT: u16 = 3000;
const CONFIG: &str = "
I_AM_BEING_UNSAFE_RUNNING_AS_ROOT = true
[database]
DB_TYPE = sqlite3
[security]
INSTALL_LOCK = true
[service]
DEFAULT_USER_VISIBILITY = private
[webhook]
ALLOWED_HOST_LIST = *
SKIP_TLS_VERIFY = true
[server]
DISABLE_SSH = true
OFFLINE_MODE = true
";

/// A Gitea server with one user, whose repositories and images are private. Dropping it deletes them.
pub struct Gitea {
    _server: BackgroundProcess,
    /// The server's origin, as `http://ADDRESS:3000`.
    pub url: String,
    pub host: Host,
    _dir: tempfile::TempDir,
}

impl Gitea {
    pub const USER: &str = "ann";
    pub const PASSWORD: &str = "correct-horse";

    /// Starts the server on `host`, and waits until it responds.
    #[must_use]
    pub fn start(host: Host) -> Self {
        let dir = tempfile::Builder::new().prefix("shoal-gitea-").tempdir().unwrap();
        let work = dir.path().display().to_string();
        let url = format!("http://{}:{PORT}", host.address());
        let config = format!("{work}/app.ini");
        fs::write(&config, format!("{CONFIG}ROOT_URL = {url}/\n")).unwrap();

        let program = test_artifact("gitea/bin/gitea").display().to_string();
        let home = format!("HOME={work}");
        let gitea = [home.as_str(), &program, "--work-path", &work, "--config", &config];
        let add_user = format!(
            "admin user create --username {} --password {} --email ann@example.com \
             --must-change-password=false",
            Self::USER,
            Self::PASSWORD
        );
        for command in ["migrate", &add_user] {
            must(host.command("env").args(gitea).args(command.split(' ')));
        }

        let server = host.start("env", &[gitea.as_slice(), &["web"]].concat());
        until("Gitea responds", || host.get_from_loopback(PORT, "/api/healthz"), Option::is_some);
        Self { _server: server, url, host, _dir: dir }
    }

    /// Calls `path` below `/api/v1` as the user, and asserts that it succeeds. A `body` makes the call
    /// a POST. An empty response is `null`.
    pub fn api(&self, path: &str, body: Option<&Value>) -> Value {
        let mut curl = self.host.command("curl");
        let login = format!("{}:{}", Self::USER, Self::PASSWORD);
        curl.args(["-sS", "--fail-with-body", "--noproxy", "*", "-u", &login]);
        if let Some(body) = body {
            curl.args(["-H", "Content-Type: application/json", "-d", &body.to_string()]);
        }
        let response = must(curl.arg(format!("{}/api/v1{path}", self.url)));
        if response.is_empty() { Value::Null } else { serde_json::from_str(&response).unwrap() }
    }

    /// Creates an access token with one scope, such as `read:repository`. Works once per scope.
    #[must_use]
    pub fn token(&self, scope: &str) -> String {
        let request = json!({"name": scope, "scopes": [scope]});
        let created = self.api(&format!("/users/{}/tokens", Self::USER), Some(&request));
        created["sha1"].as_str().unwrap().to_owned()
    }

    /// Creates a private repository without commits.
    #[must_use]
    pub fn repository(&self, name: &str) -> GiteaRepository<'_> {
        let request = json!({"name": name, "private": true, "default_branch": "main"});
        self.api("/user/repos", Some(&request));

        let path = format!("{}/{name}", Self::USER);
        let repository = GiteaRepository {
            server: self,
            url: format!("{}/{path}.git", self.url),
            path,
            dir: tempfile::Builder::new().prefix("shoal-clone-").tempdir().unwrap(),
        };
        repository.git(&["init", "--quiet", "--initial-branch=main"]);
        repository
    }
}

/// A repository on a [`Gitea`] server, and a working tree on the branch `main`.
pub struct GiteaRepository<'a> {
    server: &'a Gitea,
    /// The clone URL, which needs a token with the scope `read:repository`.
    pub url: String,
    /// The owner and the name, as in the API's paths.
    pub path: String,
    dir: tempfile::TempDir,
}

impl GiteaRepository<'_> {
    fn git(&self, args: &[&str]) -> String {
        let mut git = self.server.host.command("git");
        git.env("GIT_CONFIG_GLOBAL", "/dev/null").env("no_proxy", "*").arg("-C");
        git.arg(self.dir.path()).args(["-c", "user.name=Ann", "-c", "user.email=ann@example.com"]);
        must(git.args(args))
    }

    /// Writes `files` as pairs of path and text, commits and pushes them. Returns the commit ID.
    pub fn push(&self, subject: &str, files: &[(&str, &str)]) -> String {
        let commit = self.commit(subject, files);
        self.push_refs(&["main"]);
        commit
    }

    /// Creates `branch` from `main` with one commit, without pushing it. Returns the commit ID.
    pub fn branch(&self, branch: &str, subject: &str, files: &[(&str, &str)]) -> String {
        self.git(&["switch", "--quiet", "--create", branch]);
        let commit = self.commit(subject, files);
        self.git(&["switch", "--quiet", "main"]);
        commit
    }

    /// Pushes `refspecs` at once. `:BRANCH` deletes a branch.
    pub fn push_refs(&self, refspecs: &[&str]) {
        self.git(&[&["push", "--quiet", &self.url_with_login()], refspecs].concat());
    }

    /// Merges `branch` through a pull request, which deletes it. Returns the ID of the merge commit.
    pub fn merge(&self, branch: &str) -> String {
        let pulls = format!("/repos/{}/pulls", self.path);
        let request = json!({"head": branch, "base": "main", "title": branch});
        let pull = format!("{pulls}/{}", self.server.api(&pulls, Some(&request))["number"]);
        until("Gitea can merge", || self.server.api(&pull, None), |pull| pull["mergeable"] == true);

        let merge = json!({"Do": "merge", "delete_branch_after_merge": true});
        self.server.api(&format!("{pull}/merge"), Some(&merge));
        self.git(&["pull", "--quiet", "--ff-only", &self.url_with_login(), "main"]);
        self.git(&["rev-parse", "HEAD"])
    }

    /// Sends a webhook to `url` for each push and each deleted branch.
    pub fn add_webhook(&self, url: &str, secret: &str) {
        let config = json!({"url": url, "secret": secret, "content_type": "json"});
        let hook = json!({
            "type": "gitea", "active": true, "events": ["push", "delete"], "config": config,
        });
        self.server.api(&format!("/repos/{}/hooks", self.path), Some(&hook));
    }

    fn url_with_login(&self) -> String {
        self.url.replace("://", &format!("://{}:{}@", Gitea::USER, Gitea::PASSWORD))
    }

    fn commit(&self, subject: &str, files: &[(&str, &str)]) -> String {
        for (path, text) in files {
            let path = self.dir.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        self.git(&["add", "--all"]);
        self.git(&["commit", "--quiet", "--allow-empty", "--message", subject]);
        self.git(&["rev-parse", "HEAD"])
    }

    /// Returns every status that `commit` has had, each as `CONTEXT STATE: DESCRIPTION`, oldest first.
    #[must_use]
    pub fn statuses(&self, commit: &str) -> Vec<String> {
        let listed = self.server.api(&format!("/repos/{}/statuses/{commit}", self.path), None);
        let mut statuses = listed.as_array().cloned().unwrap_or_default();
        statuses.sort_by_key(|status| status["id"].as_u64());
        statuses.iter().map(describe).collect()
    }

    /// Returns the link of the status `context` of `commit`, if that status is a success.
    #[must_use]
    pub fn success_link(&self, commit: &str, context: &str) -> Option<String> {
        let path = format!("/repos/{}/commits/{commit}/status", self.path);
        let combined = self.server.api(&path, None);
        let is_success =
            |status: &&Value| status["context"] == context && status["status"] == "success";
        let status = combined["statuses"].as_array()?.iter().find(is_success)?;
        status["target_url"].as_str().map(str::to_owned)
    }
}

fn describe(status: &Value) -> String {
    let [context, state, description] =
        ["context", "status", "description"].map(|key| status[key].as_str().unwrap());
    format!("{context} {state}: {description}")
}

fn must(command: &mut Command) -> String {
    let output = Output::of(command);
    assert_eq!(output.code, 0, "{command:?}: {output:#?}");
    output.stdout.trim().to_owned()
}
