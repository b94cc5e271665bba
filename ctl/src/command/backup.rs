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

#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Manage the policy that backs up the cluster state, local images and volumes
    #[command(subcommand)]
    Policy(policy::Command),
    /// Back up the cluster state, local images and all covered volumes now
    Run(run::Run),
    /// List the backups of the cluster and of its stacks
    #[command(visible_alias = "list")]
    Ls(list::List),
    /// Print the recovery key, or the restic password of a volume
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
        BackupCommand::Run(args) => args.run(client, String::new()).await,
        BackupCommand::Ls(args) => args.run(client).await,
        BackupCommand::Key(args) => secrets::print_key(client, args).await,
    }
}
