//! Defines the `ctl config` subcommands.

use std::process::ExitCode;

use clap::Subcommand;
use shoal_proto::v1::PayloadKind;

use super::secrets_configs;
use crate::client::Client;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a config from a file (up to 1,000 KiB) and print its ID
    #[command(
        after_help = "Examples:\n  ctl config create app.conf app.conf\n  ctl config create --template-driver golang app.conf app.conf.tmpl\n  ctl service create --name web --config source=app.conf,target=/etc/app.conf web:1.0"
    )]
    Create(secrets_configs::Create),
    /// Update a config's data or labels
    ///
    /// New data creates a new version, and services that use the config are updated to it.
    #[command(
        after_help = "Examples:\n  ctl config update app.conf new.conf\n  ctl config update --label-rm old app.conf"
    )]
    Update(secrets_configs::Update),
    /// List configs
    #[command(
        visible_alias = "list",
        after_help = "Examples:\n  ctl config ls\n  ctl config ls -f name=shop_"
    )]
    Ls(secrets_configs::Ls),
    /// Display detailed information on one or more configs
    Inspect(secrets_configs::Inspect),
    /// Remove configs that no service uses
    #[command(visible_alias = "remove")]
    Rm(secrets_configs::Remove),
}

const KIND: PayloadKind = PayloadKind::Config;

pub(super) async fn run(client: &mut Client, command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Create(args) => secrets_configs::create(client, KIND, args).await,
        Command::Update(args) => secrets_configs::update(client, KIND, args).await,
        Command::Ls(args) => secrets_configs::ls(client, KIND, args).await,
        Command::Inspect(args) => secrets_configs::inspect(client, KIND, args).await,
        Command::Rm(args) => secrets_configs::remove(client, KIND, args).await,
    }
}
