//! Gives a command the programs, credentials and network access for one repository.
//!
//! The agent chooses every address that Git connects to: HTTP goes through a [`GitProxy`], and SSH
//! gets a fixed IP address. It therefore does not matter if Git parses the URL differently.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use shoal_image::GuardedClient;
use shoal_image::build::GitProxy;
use shoal_proto::git_url::{GitScheme, GitUrl};

use super::FetchError;
use super::command::{self, Limits, Output, QUERY_TIMEOUT, find, program};
use crate::helper::HelperCommand;
use crate::helper::scratch::Scratch;
use crate::node::Node;

/// The name under which `ssh` looks up the pinned keys.
const HOST_KEY_ALIAS: &str = "git-server";
const MAX_HOST_KEYS: usize = 8;

/// Explanations for messages of Git and OpenSSH that would mislead.
const EXPLANATIONS: [(&str, &str); 6] = [
    (
        "terminal prompts disabled",
        "authentication failed; check the URL, and set a token that can read the repository",
    ),
    (
        "returned error: 30",
        "the server redirects to another URL, to which the token is not sent; use that URL, which often ends in \".git\"",
    ),
    (
        "Host key verification failed",
        "the server's SSH host key differs from the pinned key; if it was replaced on purpose, pin the new key",
    ),
    ("Permission denied (", "the server refused the deploy key; add the key to the repository"),
    ("server certificate verification failed", UNTRUSTED_CERTIFICATE),
    ("SSL certificate problem", UNTRUSTED_CERTIFICATE),
];
const UNTRUSTED_CERTIFICATE: &str = "the server's TLS certificate is expired or not trusted; for a private CA, add its certificate to the source";

/// The ends of Git's messages for the HTTP statuses 401, 403 and 404. A server answers a request for a
/// private repository with any of them.
const REFUSALS: [&str; 3] = ["terminal prompts disabled", "returned error: 403", "' not found"];

/// A repository and its credentials. Has no `Debug` because of them.
#[derive(Clone)]
pub struct RemoteRepository {
    /// The URL as the user gave it.
    pub url: String,
    /// The parts of `url`.
    pub parts: GitUrl,
    /// Base64-encoded credentials for HTTP (RFC 7617).
    pub basic_auth: Option<String>,
    /// PEM certificates of a private CA, or empty.
    pub ca_pem: String,
    /// The SSH key in OpenSSH format.
    pub private_key: String,
    /// The accepted SSH host keys, each as `TYPE BASE64`.
    pub host_keys: Vec<String>,
    /// Whether the server may be on loopback, a link-local address or a container network.
    pub is_trusted: bool,
}

pub(super) struct Transport<'a> {
    node: &'a Node,
    remote: &'a RemoteRepository,
    proxy: GitProxy,
}

impl<'a> Transport<'a> {
    pub(super) async fn open(
        node: &'a Node,
        remote: &'a RemoteRepository,
    ) -> Result<Self, FetchError> {
        let trusted = remote.is_trusted.then_some(remote.parts.host.as_str());
        let proxy = GitProxy::for_source(trusted, node.fabric.cluster_address_filter()).await?;
        Ok(Self { node, remote, proxy })
    }

    /// Runs a Git command that contacts the server, and returns its standard output.
    pub(super) async fn run(
        &self,
        mut git: HelperCommand,
        limits: Limits<'_>,
    ) -> Result<String, FetchError> {
        let (protocols, configured) = match self.remote.parts.scheme {
            GitScheme::Ssh => ("ssh", self.add_ssh(&mut git).await),
            GitScheme::Https => ("https", self.add_http(&mut git).await),
            GitScheme::Http => ("http:https", self.add_http(&mut git).await),
        };
        configured?;
        git.env.push(("GIT_ALLOW_PROTOCOL".to_owned(), protocols.to_owned()));
        git.has_network = true;
        let output = command::run(self.node, git, limits).await?;
        if output.code == 0 { Ok(output.stdout) } else { Err(self.explain(output)) }
    }

    /// Asks an SSH server for the address of its LFS server and for a token. Returns JSON.
    pub(super) async fn authenticate_lfs(&self) -> Result<String, FetchError> {
        let GitUrl { user, host, port, path, .. } = &self.remote.parts;
        let (port, request) = (port.to_string(), format!("git-lfs-authenticate {path} download"));
        let destination = if user.is_empty() { host.clone() } else { format!("{user}@{host}") };
        let ssh = program("ssh", &["-p", &port, "--", &destination, &request])?;
        self.run(ssh, Limits::Query).await
    }

    /// Returns an HTTP client that may reach the same addresses as Git, and trusts the source's CA.
    pub(super) fn http_client(&self) -> Result<GuardedClient, FetchError> {
        if self.remote.ca_pem.is_empty() {
            return Ok(self.proxy.http_client(Vec::new())?);
        }
        let scratch = Scratch::new(&self.node.data_dir);
        let ca_file = scratch.subdir("tls").map_err(io::Error::other)?.join("ca.pem");
        std::fs::write(&ca_file, &self.remote.ca_pem)?;
        Ok(self.proxy.http_client(vec![ca_file])?)
    }

    pub(super) async fn scan_host_keys(&self) -> Result<Vec<String>, FetchError> {
        let GitUrl { host, port, .. } = &self.remote.parts;
        let (address, port) = (self.address().await?.to_string(), port.to_string());
        let scan = program(
            "ssh-keyscan",
            &["-T", "10", "-t", "ed25519,ecdsa,rsa", "-p", &port, &address],
        )?;
        let scan = HelperCommand { has_network: true, ..scan };
        let output = command::run(self.node, scan, Limits::Query).await?;
        let lines = output.stdout.lines().filter(|line| !line.starts_with('#'));
        let keys = lines.filter_map(|line| Some(line.split_once(' ')?.1.to_owned()));
        let mut keys: Vec<String> = keys.take(MAX_HOST_KEYS).collect();
        keys.sort();
        match keys.is_empty() {
            true => {
                Err(FetchError::Remote(format!("no SSH server responds on {host}, port {port}")))
            }
            false => Ok(keys),
        }
    }

    async fn address(&self) -> Result<IpAddr, FetchError> {
        let host = &self.remote.parts.host;
        let found = tokio::time::timeout(QUERY_TIMEOUT, self.proxy.lookup(host)).await;
        let found = found.map_err(|_| FetchError::Timeout(QUERY_TIMEOUT))?;
        let found = found.map_err(|error| FetchError::Remote(format!("{host}: {error}")))?;
        found.first().copied().ok_or_else(|| FetchError::Remote(format!("{host} has no address")))
    }

    async fn add_http(&self, git: &mut HelperCommand) -> Result<(), FetchError> {
        let dir = exec_path(&git.program).await?;
        for name in ["git-remote-http", "git-remote-https"] {
            let path = Some(dir.join(name)).filter(|path| path.is_file());
            git.subprograms.push(path.ok_or(FetchError::NotInstalled(name))?);
        }
        let mut config = "[http]\n".to_owned();
        if let Some(credentials) = &self.remote.basic_auth {
            // After a redirect, Git would send the header to the new server.
            config += &format!(
                "followRedirects = false\nextraHeader = Authorization: Basic {credentials}\n"
            );
        }
        if !self.remote.ca_pem.is_empty() {
            config += "sslCAInfo = /ca.pem\n";
            git.files.push(("/ca.pem", self.remote.ca_pem.clone()));
        }
        git.files.push(("/.gitconfig", config));
        git.env.push(("GIT_EXEC_PATH".to_owned(), dir.display().to_string()));
        git.env.push(("ALL_PROXY".to_owned(), self.proxy.url()));
        Ok(())
    }

    async fn add_ssh(&self, git: &mut HelperCommand) -> Result<(), FetchError> {
        let (ssh, address) = (find("ssh")?, self.address().await?);
        let config = format!(
            "HostName {address}\nUser git\nHostKeyAlias {HOST_KEY_ALIAS}\nStrictHostKeyChecking yes\n\
             CheckHostIP no\nUpdateHostKeys no\nBatchMode yes\nIdentityFile /.ssh/key\n\
             PreferredAuthentications publickey\nConnectTimeout 20\nLogLevel ERROR\n"
        );
        let keys = self.remote.host_keys.iter().map(|key| format!("{HOST_KEY_ALIAS} {key}\n"));
        git.files.extend([
            // OpenSSH takes the home directory from this file.
            ("/etc/passwd", "root:x:0:0::/:/nonexistent\n".to_owned()),
            ("/.ssh/config", config),
            ("/.ssh/known_hosts", keys.collect()),
            ("/.ssh/key", self.remote.private_key.clone()),
        ]);
        // Unlike GIT_SSH_COMMAND, this variable needs no shell.
        git.env.push(("GIT_SSH".to_owned(), ssh.display().to_string()));
        if git.program != ssh {
            git.subprograms.push(ssh);
        }
        Ok(())
    }

    fn explain(&self, mut output: Output) -> FetchError {
        // A server can quote the request.
        if let Some(credentials) = &self.remote.basic_auth {
            output.stderr = output.stderr.replace(credentials, "***");
        }
        let known = EXPLANATIONS.iter().find(|(message, _)| output.stderr.contains(message));
        let reason = self.proxy.last_error().or(known.map(|&(_, text)| text.to_owned()));
        let reason = reason.unwrap_or_else(|| output.summary());
        if self.remote.parts.scheme != GitScheme::Ssh && is_refusal(&output.stderr) {
            FetchError::Refused(reason)
        } else {
            FetchError::Remote(reason)
        }
    }
}

/// Returns whether Git's `stderr` reports one of [`REFUSALS`]. Git has no exit code for them.
fn is_refusal(stderr: &str) -> bool {
    let cause = stderr.lines().find(|line| line.starts_with("fatal: ")).unwrap_or_default();
    REFUSALS.iter().any(|&ending| cause.ends_with(ending))
}

/// Returns the directory of Git's transport programs.
async fn exec_path(git: &Path) -> Result<PathBuf, FetchError> {
    let mut command = std::process::Command::new(git);
    command.arg("--exec-path").env_clear();
    let output = shoal_spawn::blocking(move || command.output()).await;
    let output = output.map_err(io::Error::other)??;
    Ok(String::from_utf8_lossy(&output.stdout).trim_end().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outage_is_not_a_refusal() {
        let access = |cause: &str| format!("fatal: unable to access 'http://a/b.git/': {cause}\n");
        let login = "fatal: could not read Username for 'http://a': terminal prompts disabled\n";
        let missing = "remote: Not found.\nfatal: repository 'http://a/b.git/' not found\n";
        let quoting = "remote: upstream 'git' not found\nfatal: early EOF\n";

        for (stderr, expected) in [
            (login.to_owned(), true),
            (missing.to_owned(), true),
            (access("The requested URL returned error: 403"), true),
            (access("The requested URL returned error: 429"), false),
            (access("The requested URL returned error: 502"), false),
            (access("Empty reply from server"), false),
            (access("Recv failure: Connection reset by peer"), false),
            (quoting.to_owned(), false),
        ] {
            assert_eq!(is_refusal(&stderr), expected, "{stderr}");
        }
    }
}
