//! Errors of establishing a connection to an agent.

use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;

const NOT_RUNNING_REMEDY: &str = if cfg!(all(target_os = "linux", target_env = "gnu")) {
    "is it running? start it with \"agent\" as root, or \"systemctl start shoal\""
} else {
    // The builds for other targets come without an agent.
    "to manage a remote cluster, use \"ctl -H ssh://USER@MANAGER\" or \"ctl context create\""
};

/// Failure to connect to an agent. Messages include their cause, because they also become gRPC
/// statuses.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)] // The messages document the variants. `host` is always a URL.
pub enum ConnectError {
    #[error(
        "invalid host {host:?}: expected unix:///PATH, ssh://[USER@]HOST[:PORT] or \
         https://HOST:PORT"
    )]
    InvalidHost { host: String },
    #[error("cannot connect to the agent at {host}; {}", NOT_RUNNING_REMEDY)]
    NotRunning { host: String },
    #[error(
        "permission denied while connecting to {host}; run as root or join the socket's group \
         (agent --group)"
    )]
    PermissionDenied { host: String },
    #[error("cannot connect to {host}: {cause}")]
    Io { host: String, cause: io::Error },
    #[error(
        "cannot connect to {host}: {cause}; check that it is an unlocked manager whose agent runs \
         with --api-listen, or the domain of \"ctl dashboard publish\""
    )]
    PortUnreachable { host: String, cause: io::Error },
    #[error(
        "cannot connect to {host}: ssh failed ({status}); check that you can log in and run \
         \"ctl version\" there without sudo"
    )]
    Ssh { host: String, status: ExitStatus },
    #[error(
        "cannot connect to {host}: the remote shell printed text; remove output from its startup \
         files, such as ~/.bashrc"
    )]
    ShellOutput { host: String },
    #[error(
        "an https:// host requires an API token; create one with \"ctl token create\" on a \
         manager, and set SHOAL_TOKEN"
    )]
    MissingToken,
    #[error("invalid API token: expected the whole token that \"ctl token create\" printed")]
    InvalidToken,
    #[error(
        "cannot verify {host} ({cause}), so the token was not sent; check that the token is for \
         this cluster and that the port is that of --api-listen. Behind a proxy that terminates \
         TLS, set SHOAL_CA_FILE"
    )]
    Untrusted { host: String, cause: io::Error },
    #[error("cannot read CA certificates from {}: {cause}", path.display())]
    CaFile { path: PathBuf, cause: io::Error },
    #[error("cannot configure TLS: {0}")]
    Tls(tokio_rustls::rustls::Error),
    #[error("no manager is reachable:{}", indented(.0))]
    AllFailed(Vec<ConnectError>),
}

fn indented(errors: &[ConnectError]) -> String {
    errors.iter().flat_map(|error| ["\n  ".to_owned(), error.to_string()]).collect()
}
