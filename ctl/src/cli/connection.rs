//! The global options and environment variables that select a cluster.

use std::path::PathBuf;

use anyhow::bail;
use clap::Args;

use crate::client::{Client, Host, ReadConsistency, Target};
use crate::host::contexts::{self, Context};
use crate::ui::output;

#[derive(Debug, Args)]
pub(crate) struct ConnectionArgs {
    /// Agent to connect to: a unix://, ssh:// or https:// URL [env: SHOAL_HOST]
    #[arg(long, global = true, value_name = "URL")]
    host: Option<String>,

    /// Short form of --host; must precede the command
    #[arg(short = 'H', value_name = "URL")]
    socket: Option<String>,

    /// Context to use instead of the current one; must precede the command [env: SHOAL_CONTEXT]
    #[arg(short, long, value_name = "NAME")]
    context: Option<String>,
}

/// The cluster that a command is for.
pub(crate) enum Selection {
    Hosts(String),
    Context(String),
}

/// Returns an environment variable, unless it is empty.
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

impl ConnectionArgs {
    /// Returns the URLs given on the command line.
    pub(crate) fn hosts(&self) -> Option<&str> {
        self.socket.as_deref().or(self.host.as_deref())
    }

    /// Applies Docker's precedence: the options, the variables, then `ctl context use`.
    pub(crate) fn selection(&self) -> anyhow::Result<Selection> {
        Ok(match (self.hosts(), &self.context) {
            (Some(_), Some(_)) => bail!("--host and --context cannot be combined"),
            (Some(hosts), None) => Selection::Hosts(hosts.to_owned()),
            (None, Some(name)) => Selection::Context(name.clone()),
            (None, None) => match (variable("SHOAL_HOST"), variable("SHOAL_CONTEXT")) {
                (Some(hosts), _) => Selection::Hosts(hosts),
                (None, Some(name)) => Selection::Context(name),
                (None, None) => Selection::Context(contexts::current()?),
            },
        })
    }

    /// Returns the addresses and credentials of the selected cluster.
    pub(crate) fn target(&self) -> anyhow::Result<Target> {
        Ok(match self.selection()? {
            Selection::Hosts(hosts) => {
                let ca_file = variable("SHOAL_CA_FILE").map(PathBuf::from);
                Target { hosts, token: variable("SHOAL_TOKEN"), ca_file }
            }
            // `SHOAL_TOKEN` may be for another cluster, so a context never uses it.
            Selection::Context(name) => {
                let Context { hosts, token, ca_file, .. } = contexts::load(&name)?;
                Target { hosts, token, ca_file }
            }
        })
    }

    /// Connects to the selected cluster.
    pub(crate) async fn connect(&self, freshness: ReadConsistency) -> anyhow::Result<Client> {
        Ok(self.target()?.connect_with(freshness, warn_of_failover).await?)
    }
}

/// Prints a warning, because commands for "this node" now apply to another node.
fn warn_of_failover(from: &Host, to: &Host) {
    output::note(format!("warning: {from} is unavailable; using {to}"));
}
