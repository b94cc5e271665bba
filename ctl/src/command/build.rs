//! Client side of `ctl build`: sends build inputs to the agent, shows progress and writes the
//! outputs. `ctl stack` also uses it to build service images.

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
mod ssh_forwarding;

use std::process::ExitCode;

use clap::{Args, Subcommand};

use crate::cli::lazy_args::LazyArgs;
use crate::client::Client;

/// Build an image from a Dockerfile.
///
/// Unchanged steps are reused from the node's build cache. The image is stored on this node, and
/// other nodes fetch it from here when a service needs it.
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
    /// Build context: a directory, a URL, or - for STDIN
    ///
    /// A URL may point to a Git repository, an archive or a Dockerfile. STDIN may be an archive or
    /// a Dockerfile. Use ./prune for a directory named "prune".
    #[arg(required = true)]
    context: Option<String>,
}

/// Build cache subcommands.
#[derive(Debug, Subcommand)]
enum Cache {
    /// Remove build cache
    Prune(cache::Prune),
}

/// Subcommands of `ctl builder`.
#[derive(Debug, Subcommand)]
pub(crate) enum Builder {
    /// Build an image from a Dockerfile (alias for "ctl build")
    Build(LazyArgs<Build>),
    /// Show build cache disk usage
    Du(cache::Du),
    /// Remove build cache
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
