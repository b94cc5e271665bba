//! `ctl docker-env`: prints the variables that point Docker clients at the agent.

use std::path::{Path, PathBuf};

use anyhow::bail;
use clap::{Args, ValueEnum};
use shoal_proto::spec::docker_socket::FILE_NAME;
use shoal_rpc::client::DEFAULT_HOST;

use super::ConnectionArgs;
use crate::client::Host;
use crate::ui::output;

#[derive(Debug, Args)]
pub(crate) struct DockerEnv {
    /// Shell syntax to print
    #[arg(long, value_enum, default_value = "sh")]
    shell: Shell,
    /// Print the commands that unset the variables
    #[arg(short, long)]
    unset: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Shell {
    #[value(alias = "bash", alias = "zsh")]
    Sh,
    Fish,
}

impl DockerEnv {
    pub(super) fn run(&self, connection: &ConnectionArgs) -> anyhow::Result<()> {
        if self.unset {
            return output::line(match self.shell {
                Shell::Sh => "unset DOCKER_HOST",
                Shell::Fish => "set -e DOCKER_HOST",
            });
        }
        let host = docker_host(&connection.target()?.hosts)?;
        output::lines(&match self.shell {
            Shell::Sh => format!(
                "export DOCKER_HOST='{}'\n\
                 # To apply, run: eval \"$(ctl docker-env)\"",
                host.replace('\'', r"'\''")
            ),
            Shell::Fish => format!(
                "set -gx DOCKER_HOST '{}'\n\
                 # To apply, run: ctl docker-env --shell fish | source",
                host.replace('\\', r"\\").replace('\'', r"\'")
            ),
        })
    }
}

/// Returns the URL of the Docker socket of the first agent in `hosts` that is reached by a socket.
fn docker_host(hosts: &str) -> anyhow::Result<String> {
    for host in Host::parse_list(hosts)? {
        match host {
            Host::Unix(path) => {
                return Ok(format!("unix://{}", std::path::absolute(sibling(&path))?.display()));
            }
            Host::Ssh(target, path) => return Ok(format!("{target}{}", sibling(&path).display())),
            Host::Https(_) => {}
        }
    }
    bail!("the Docker API is not served over HTTPS; run this on a node, or use --host ssh://NODE")
}

/// Returns the Docker socket next to the native socket at `path`, which is empty for the default.
fn sibling(path: &str) -> PathBuf {
    let path = if path.is_empty() { DEFAULT_HOST.trim_start_matches("unix://") } else { path };
    Path::new(path).with_file_name(FILE_NAME)
}

#[cfg(test)]
mod tests {
    use super::docker_host;

    #[test]
    fn derives_the_docker_socket_from_the_native_socket() {
        assert_eq!(docker_host("unix:///a/shoal.sock").unwrap(), "unix:///a/docker.sock");
        assert_eq!(docker_host("ssh://ann@host").unwrap(), "ssh://ann@host/run/shoal/docker.sock");
        assert!(docker_host("https://host").is_err());
    }
}
