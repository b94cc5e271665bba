//! `ctl build`: images from Dockerfiles. The agent builds them; what it is given, where the result goes, and what
//! people see meanwhile is here. `ctl stack` builds its services' images with the same.

pub(super) mod cache;
pub(super) mod context;
mod context_manifest;
mod export;
mod ignored_flags;
pub(super) mod options;
mod pack;
pub(super) mod progress;
mod request;
pub(super) mod run;
pub(super) mod secret;

use std::process::ExitCode;

use clap::{Args, Subcommand};

use crate::cli::lazy_args::Late;
use crate::client::Client;

/// Build an image from a Dockerfile.
///
/// What has been built before and has not changed is taken from the node's cache. The image is on this node
/// then; services that use it on other nodes have it from here.
#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true,
    after_help = "Examples:\n  ctl build -t app:1.0 .\n  ctl build -t app --build-arg VERSION=1.2 --target run https://github.com/team/app.git#main\n  ctl build -o type=local,dest=out .\n  ctl build -t app - <Dockerfile"
)]
pub(crate) struct Build {
    #[command(subcommand)]
    cache: Option<Cache>,
    #[command(flatten)]
    options: options::Options,
    /// What it is built from: a folder, the address of a git repository, an archive or a Dockerfile, or - for one of the
    /// last two on standard input. A folder called "prune" is ./prune
    #[arg(required = true)]
    context: Option<String>,
}

/// What else there is to builds.
#[derive(Debug, Subcommand)]
enum Cache {
    /// Remove what builds have left for the next ones
    Prune(cache::Prune),
}

/// `ctl builder`, as Docker has it.
#[derive(Debug, Subcommand)]
pub(crate) enum Builder {
    /// Build an image from a Dockerfile, as "ctl build"
    Build(Late<Build>),
    /// Show what builds have left for the next ones
    Du(cache::Du),
    /// Remove it
    Prune(cache::Prune),
}

pub(super) async fn run(client: &mut Client, args: Build) -> anyhow::Result<ExitCode> {
    match args.cache {
        Some(Cache::Prune(prune)) => cache::prune(client, &prune).await,
        None => args.options.run(client, &args.context.unwrap_or_default()).await,
    }
}

pub(super) async fn builder(client: &mut Client, command: Builder) -> anyhow::Result<ExitCode> {
    match command {
        Builder::Build(args) => run(client, *args.0).await,
        Builder::Du(args) => cache::du(client, &args).await,
        Builder::Prune(args) => cache::prune(client, &args).await,
    }
}
