//! Implements `ctl system`, which shows and reclaims disk space.

mod df;

use std::process::ExitCode;

use anyhow::bail;
use clap::{Args, Subcommand};
use shoal_proto::StatusExt;
use shoal_proto::v1::ErrorReason;

use super::inspect::FormatArgs;
use super::prune::{PruneFilter, Rule, print_reclaimed, rule};
use super::{build, container, events, image, info, network, volume};
use crate::cli::all_nodes;
use crate::client::Client;
use crate::ui::confirm::confirm;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show disk usage of images, containers, volumes and the build cache
    Df(df::Df),
    /// Remove stopped containers, unused networks, untagged images and build cache
    Prune(Prune),
    /// Display information about the cluster and this node (alias for "ctl info")
    Info(FormatArgs),
    /// Show cluster events (alias for "ctl events")
    Events(events::Events),
}

/// Options for `ctl system prune`.
#[derive(Debug, Args)]
pub(crate) struct Prune {
    /// Remove all unused images (not just untagged ones) and all build cache, including cache
    /// mounts
    #[arg(short, long)]
    all: bool,
    /// Also remove unused anonymous volumes
    #[arg(long)]
    volumes: bool,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    filters: PruneFilter,
    /// Filters from `pruneFilters` in Docker's config.json
    #[arg(long, hide = true, value_name = "FILTER", value_parser = rule)]
    configured_filter: Vec<Rule>,
    /// Prune every node in the cluster
    #[arg(long)]
    all_nodes: bool,
}

pub(super) async fn run(client: &mut Client, command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Df(args) => df::run(client, &args).await,
        Command::Prune(args) => prune(client, &args.checked()?).await,
        Command::Info(args) => info::info(client, &args).await,
        Command::Events(args) => events::run(client, args).await,
    }
}

impl Prune {
    /// Validates the options and adds the configured filters.
    ///
    /// # Errors
    ///
    /// Returns an error if an explicit `until` filter is combined with `--volumes`. A configured
    /// `until` is ignored for volumes, as in `volume prune`.
    fn checked(mut self) -> anyhow::Result<Self> {
        if self.volumes && self.filters.until().is_some() {
            bail!(
                "--filter until=… and --volumes are mutually exclusive, because the age of a \
                 volume's data is unknown; use \"ctl volume prune\" separately"
            );
        }
        self.filters.add(&self.configured_filter);
        Ok(self)
    }
}

async fn prune(client: &mut Client, args: &Prune) -> anyhow::Result<ExitCode> {
    let images = if args.all { "all unused images" } else { "untagged images" };
    let volumes = if args.volumes {
        ", anonymous volumes that are unused or belong to those containers"
    } else {
        ""
    };
    let cache =
        if args.all { "all build cache, including cache mounts" } else { "unused build cache" };
    let scope = if args.all_nodes { ", on each node" } else { "" };
    let what =
        format!("all stopped containers, unused networks{volumes}, {images}, and {cache}{scope}");

    if args.volumes && !args.force {
        let volumes = volume::Prune::anonymous(&args.filters);
        all_nodes::for_each_node(client, args.all_nodes, async |client| {
            volume::preview_prune(client, &volumes).await?;
            Ok(ExitCode::SUCCESS)
        })
        .await?;
    }
    if !args.force && !confirm(&what)? {
        return Ok(ExitCode::SUCCESS);
    }

    let mut freed = 0;
    let pruned = all_nodes::for_each_node(client, args.all_nodes, async |client| {
        prune_node(client, args, &mut freed).await
    })
    .await?;
    let networks = network::remove_unused(client, &args.filters).await;
    print_reclaimed(freed)?;

    // A worker cannot prune cluster networks, which is not a failure.
    let is_worker = |error: &anyhow::Error| {
        error
            .downcast_ref()
            .is_some_and(|status: &tonic::Status| status.reason() == ErrorReason::NotManager)
    };
    match networks {
        Err(error) if !is_worker(&error) => Err(error),
        _ => Ok(pruned),
    }
}

async fn prune_node(
    client: &mut Client,
    args: &Prune,
    freed: &mut u64,
) -> anyhow::Result<ExitCode> {
    let filters = args.filters.clone();
    let mut codes = vec![container::lifecycle::remove_stopped(client, &filters, freed).await?];
    if args.volumes {
        let volumes = volume::Prune::anonymous(&filters);
        codes.push(volume::remove_unused(client, &volumes, freed).await?);
    }
    let steps = build::cache::Prune::confirmed(args.all, &filters);
    let images = image::Prune { all: args.all, force: true, only: filters, all_nodes: false };
    codes.push(image::remove_unused(client, &images, freed).await?);
    if let Some(steps) = steps {
        codes.push(build::cache::remove_unused(client, &steps, freed).await?);
    }
    let failed = codes.into_iter().find(|code| *code != ExitCode::SUCCESS);
    Ok(failed.unwrap_or(ExitCode::SUCCESS))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        prune: Prune,
    }

    #[test]
    fn volumes_allow_configured_until_but_reject_explicit_until() {
        let checked = |line: &str| Line::try_parse_from(line.split(' ')).unwrap().prune.checked();
        let configured =
            checked("ctl --volumes --configured-filter until=24h --configured-filter label!=keep");
        let filters = configured.unwrap().filters;
        assert!(filters.until().is_some() && filters.without_labels() == ["keep"]);
        assert!(checked("ctl --filter until=24h").is_ok());
        let refused = checked("ctl --volumes --filter until=24h").unwrap_err().to_string();
        assert!(refused.contains("ctl volume prune"), "{refused}");
    }
}
