//! `ctl backup`: the cluster's backup policy and its backups.

mod check;
mod forget;
mod list;
pub(super) mod policy;
pub(super) mod run;
mod secrets;

use std::process::ExitCode;

use clap::Subcommand;

pub(super) use secrets::{read_credentials, read_recovery_key};

use crate::client::Client;

/// The backups and restores that belong to other command groups.
pub(super) const RELATED_COMMANDS: &str = "Back up a part:
  ctl stack backup STACK     A stack's revision, images and volumes
  ctl volume backup VOLUME   One volume
  ctl cluster backup FILE    Only the cluster state, to a file; no volumes or images

Restore:
  ctl stack restore STACK    A stack's revision, images and volumes
  ctl volume restore VOLUME  One volume; \"ctl volume snapshots\" lists its backups
  ctl cluster restore        The whole cluster on an empty host, before \"ctl cluster resume\"
  ctl stack clone            A copy of a stack beside the original, with --from-backup
  agent --restore FILE       The file of \"ctl cluster backup\"";

#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Manage the policy that backs up the cluster state, local images and volumes
    #[command(subcommand)]
    Policy(policy::Command),
    /// Back up the cluster state, local images and all covered volumes now
    Run {
        /// Back up only this stack, as "ctl stack backup" does
        #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
        stack: Option<String>,
        #[command(flatten)]
        args: run::Run,
    },
    /// List the backups of the cluster and of its stacks
    #[command(visible_alias = "list")]
    Ls(list::List),
    /// Print the recovery key, which is created if there is none, or the restic password of a volume
    Key(secrets::Key),
    /// Check backup repositories for damage
    Check(check::Check),
    /// Delete snapshots, including those that the retention rules never delete
    Forget(forget::Forget),
}

pub(super) async fn run(client: &Client, command: BackupCommand) -> anyhow::Result<ExitCode> {
    match command {
        BackupCommand::Policy(command) => policy::run(client, command).await,
        BackupCommand::Check(args) => check::run(client.clone(), args).await,
        BackupCommand::Forget(args) => forget::run(client.clone(), args).await,
        BackupCommand::Run { stack, args } => args.run(client, stack.unwrap_or_default()).await,
        BackupCommand::Ls(args) => args.run(client).await,
        BackupCommand::Key(args) => secrets::print_key(client, args).await,
    }
}
