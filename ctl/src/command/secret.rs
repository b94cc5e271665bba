//! Defines the `ctl secret` subcommands.

use std::process::ExitCode;

use clap::Subcommand;
use shoal_proto::v1::PayloadKind;

use super::secrets_configs;
use crate::client::Client;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a secret from a file (up to 500 KiB) and print its ID
    #[command(
        after_help = "Examples:\n  ctl secret create db_key key.txt\n  openssl rand -hex 32 | ctl secret create db_key -\n  ctl service create --name db --secret db_key db:16"
    )]
    Create(secrets_configs::Create),
    /// Update a secret's data or labels
    ///
    /// New data creates a new version, and services that use the secret are updated to it.
    #[command(
        after_help = "Examples:\n  ctl secret update db_key new.txt\n  openssl rand -hex 32 | ctl secret update db_key -\n  ctl secret update --label-add team=db db_key"
    )]
    Update(secrets_configs::Update),
    /// List secrets
    #[command(
        visible_alias = "list",
        after_help = "Examples:\n  ctl secret ls\n  ctl secret ls -f label=team=db"
    )]
    Ls(secrets_configs::Ls),
    /// Display detailed information on one or more secrets, excluding their data
    Inspect(secrets_configs::Inspect),
    /// Remove secrets that no service uses
    #[command(visible_alias = "remove")]
    Rm(secrets_configs::Remove),
}

const KIND: PayloadKind = PayloadKind::Secret;

pub(super) async fn run(client: &mut Client, command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Create(args) => secrets_configs::create(client, KIND, args).await,
        Command::Update(args) => secrets_configs::update(client, KIND, args).await,
        Command::Ls(args) => secrets_configs::ls(client, KIND, args).await,
        Command::Inspect(args) => secrets_configs::inspect(client, KIND, args).await,
        Command::Rm(args) => secrets_configs::remove(client, KIND, args).await,
    }
}
