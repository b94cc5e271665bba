//! Finds the host of each node, and runs `host.sh` there.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use clap::Args;
use shoal_proto::v1::{GetInfoRequest, Node};

use super::{VERSION, plan};
use crate::cli::connection::ConnectionArgs;
use crate::client::{Host, ReadConsistency, SshTarget, connect};
use crate::command::provision::{Installer, Package, Script, Shell, SshFailed, TrustOptions};
use crate::ui::output;

const HOST_SCRIPT: &str = include_str!("host.sh");

#[derive(Debug, Args)]
pub(super) struct HostOptions {
    /// Install this .deb, .rpm or .tar.gz, or choose one for each host from a release's directory or URL [default: the published release, or this ctl and the agent next to it]
    #[arg(long, value_name = "FILE|DIR|URL", env = "SHOAL_DOWNLOAD_URL", hide_env_values = true)]
    package: Option<String>,
    #[command(flatten)]
    trust: TrustOptions,
    /// Log in to the nodes as this user, who must be root or be able to use sudo without a password [default: the user of an ssh:// context, or as in ~/.ssh/config]
    #[arg(long, value_name = "USER")]
    ssh_user: Option<String>,
    /// Reach a node at this address instead of its address in the cluster. Can be repeated
    #[arg(long, value_name = "NODE=ssh://[USER@]HOST[:PORT]", value_parser = node_and_target)]
    ssh: Vec<(String, SshTarget)>,
    /// Pass an option to ssh, such as Port=2222 or ProxyJump=HOST. Can be repeated
    #[arg(long, value_name = "NAME=VALUE")]
    ssh_option: Vec<String>,
}

fn node_and_target(text: &str) -> anyhow::Result<(String, SshTarget)> {
    let (node, target) = text.split_once('=').context("expected NODE=ssh://[USER@]HOST[:PORT]")?;
    Ok((node.to_owned(), target.parse()?))
}

/// The hosts of the nodes, and their packages.
pub(super) struct Hosts<'a> {
    options: &'a HostOptions,
    /// The user for destinations that name none.
    user: Option<String>,
    /// The hosts that `--ssh` or the context names, by node ID.
    known: BTreeMap<String, Shell>,
    installer: Installer,
    /// The packages by kind of host. Each is read once, so all nodes get the file that was checked.
    packages: BTreeMap<String, Arc<Package>>,
    timeout: Duration,
}

impl<'a> Hosts<'a> {
    pub(super) async fn new(
        options: &'a HostOptions,
        connection: &ConnectionArgs,
        nodes: &[Node],
        timeout: Duration,
    ) -> anyhow::Result<Self> {
        let mut hosts = Self {
            options,
            user: options.ssh_user.clone(),
            known: BTreeMap::new(),
            installer: Installer::find(options.package.as_deref(), &options.trust)?,
            packages: BTreeMap::new(),
            timeout,
        };

        for host in Host::parse_list(&connection.target()?.hosts)? {
            let shell = match &host {
                Host::Unix(_) => Shell::Local,
                Host::Ssh(target, _) => {
                    hosts.user = hosts.user.take().or_else(|| target.user().map(str::to_owned));
                    // The context works without options, and its host may be the jump host.
                    Shell::Ssh(target.clone(), user_option(options.ssh_user.as_deref()))
                }
                Host::Https(_) => continue,
            };
            if let Some(id) = node_behind(&host).await {
                hosts.known.entry(id).or_insert(shell);
            }
        }

        for (name, target) in &options.ssh {
            let shell = hosts.ssh(target.clone());
            hosts.known.insert(plan::find(nodes, name)?.id.clone(), shell);
        }
        Ok(hosts)
    }

    fn ssh(&self, target: SshTarget) -> Shell {
        let default_user = if target.user().is_none() { self.user.as_deref() } else { None };
        let user = user_option(default_user);
        Shell::Ssh(target, [self.options.ssh_option.clone(), user].concat())
    }

    pub(super) fn shell(&self, node: &Node) -> anyhow::Result<Shell> {
        if let Some(shell) = self.known.get(&node.id) {
            return Ok(shell.clone());
        }
        let (name, address) = (&node.spec().name, &node.status().address);
        let target = ssh_target(address).with_context(|| {
            format!("node {name} has the invalid address {address:?}; use --ssh {name}=ssh://HOST")
        })?;
        Ok(self.ssh(target))
    }

    /// Checks that the host is the node, and that the new agent runs there.
    pub(super) fn check(&mut self, node: &Node) -> anyhow::Result<()> {
        output::note(format!("{}: checking the host", node.spec().name));
        self.run(node, "check", "").map_err(|error| match error.is::<SshFailed>() {
            true => anyhow!(
                "{error:#}; set the user with --ssh-user, or the address with --ssh {}=ssh://USER@HOST",
                node.spec().name
            ),
            false => error,
        })
    }

    /// Installs the package, and unlocks the restarted agent unless `unlock_key` is empty.
    pub(super) fn upgrade(&mut self, node: &Node, unlock_key: &str) -> anyhow::Result<()> {
        self.run(node, "upgrade", unlock_key)
    }

    fn run(&mut self, node: &Node, action: &str, unlock_key: &str) -> anyhow::Result<()> {
        let shell = self.shell(node)?;
        let name = &node.spec().name;
        let timeout = self.timeout.as_secs().to_string();
        let script = Script {
            text: HOST_SCRIPT,
            parameters: &[action, &node.id, VERSION, &timeout],
            secret: unlock_key,
            label: name,
        };
        let result =
            tokio::task::block_in_place(|| script.run(&shell, &mut |host| self.package(host)));
        result.map(drop).with_context(|| format!("cannot upgrade {name} ({shell})"))
    }

    fn package(&mut self, host: &str) -> anyhow::Result<Arc<Package>> {
        if let Some(package) = self.packages.get(host) {
            return Ok(Arc::clone(package));
        }
        let package = Arc::new(self.installer.choose(VERSION, host)?);
        let format = host.rsplit(' ').next().unwrap_or_default();
        ensure!(
            format.starts_with(package.extension),
            "the host needs the .{format} package of {VERSION}; use --package with that file, or with the release's directory or URL"
        );
        self.packages.insert(host.to_owned(), Arc::clone(&package));
        Ok(package)
    }
}

fn user_option(user: Option<&str>) -> Vec<String> {
    user.iter().map(|user| format!("User={user}")).collect()
}

/// Returns the ID of the manager that serves a host of the context.
async fn node_behind(host: &Host) -> Option<String> {
    let mut client = connect(&host.to_string(), ReadConsistency { stale: true }).await.ok()?;
    Some(client.control.get_info(GetInfoRequest {}).await.ok()?.into_inner().node_id)
}

/// Converts a node's `HOST:PORT`. The node chooses that string, so it must select nothing but a host.
pub(super) fn ssh_target(address: &str) -> Option<SshTarget> {
    let host = address.rsplit_once(':')?.0;
    let target: SshTarget = format!("ssh://{host}").parse().ok()?;
    (target.host() == host.trim_matches(['[', ']'])).then_some(target)
}
