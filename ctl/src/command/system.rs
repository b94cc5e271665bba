//! `ctl system`: what takes room on this node, and how to have it back.

mod df;

use std::process::ExitCode;

use anyhow::bail;
use clap::{Args, Subcommand};

use super::inspect::Look;
use super::prune::{Only, Rule, rule, total};
use super::{build, container, events, image, info, network, volume};
use crate::cli::all_nodes;
use crate::client::Client;
use crate::ui::confirm::confirm;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show what images, containers, volumes and builds take of this node's disk
    Df(df::Df),
    /// Remove containers that don't run, networks that nothing uses, images without a name, and what builds have left
    Prune(Prune),
    /// Show the cluster and the node that answers, as "ctl info"
    Info(Look),
    /// Show what happens in the cluster, as "ctl events"
    Events(events::Events),
}

/// What goes.
#[derive(Debug, Args)]
pub(crate) struct Prune {
    /// All images that no container uses, not only those without a name
    #[arg(short, long)]
    all: bool,
    /// Also volumes without a name that nothing uses
    #[arg(long)]
    volumes: bool,
    /// Don't ask
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    only: Only,
    /// What Docker's settings say of all prunes (`pruneFilters`)
    #[arg(long, hide = true, value_name = "FILTER", value_parser = rule)]
    usual_filter: Vec<Rule>,
    /// On each node of the cluster
    #[arg(long)]
    all_nodes: bool,
}

pub(super) async fn run(client: &mut Client, command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Df(args) => df::run(client, &args).await,
        Command::Prune(args) => prune(client, &args.checked()?).await,
        Command::Info(look) => info::info(client, &look).await,
        Command::Events(args) => events::run(client, args).await,
    }
}

impl Prune {
    /// With what the settings say.
    ///
    /// # Errors
    /// An age was typed for volumes too. One of the settings is not about them, as for `volume prune`.
    fn checked(mut self) -> anyhow::Result<Self> {
        if self.volumes && self.only.until().is_some() {
            bail!(
                "--filter until=… and --volumes exclude each other: nothing tells how old the files in a volume are; \
                 remove volumes by themselves, with \"ctl volume prune\""
            );
        }
        self.only.add(&self.usual_filter);
        Ok(self)
    }
}

async fn prune(client: &mut Client, args: &Prune) -> anyhow::Result<ExitCode> {
    let images = if args.all { "all images that nothing uses" } else { "images without a name" };
    let volumes = if args.volumes { ", volumes without a name that nothing uses" } else { "" };
    let place = if args.all_nodes { ", on each node" } else { "" };
    let what = format!(
        "all containers that don't run, networks that nothing uses{volumes}, {images}, and what builds have left{place}"
    );
    if !args.force && !confirm(&what)? {
        return Ok(ExitCode::SUCCESS);
    }
    let mut freed = 0;
    let pruned = all_nodes::each(client, args.all_nodes, async |client| {
        prune_here(client, args, &mut freed).await
    })
    .await?;
    let networks = network::remove_unused(client, &args.only).await;
    total(freed)?;
    // They are the cluster's, of which a worker knows nothing: it has done all that it can.
    let is_worker = |error: &anyhow::Error| {
        error
            .downcast_ref()
            .is_some_and(|status: &tonic::Status| status.code() == tonic::Code::FailedPrecondition)
    };
    match networks {
        Err(error) if !is_worker(&error) => Err(error),
        _ => Ok(pruned),
    }
}

async fn prune_here(
    client: &mut Client,
    args: &Prune,
    freed: &mut u64,
) -> anyhow::Result<ExitCode> {
    let only = args.only.clone();
    let mut codes = vec![container::lifecycle::remove_stopped(client, &only, freed).await?];
    if args.volumes {
        let volumes = volume::Prune::anonymous(&only);
        codes.push(volume::remove_unused(client, &volumes, freed).await?);
    }
    let steps = build::cache::Prune::with(args.all, &only);
    let images = image::Prune { all: args.all, force: true, only, all_nodes: false };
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
    fn an_age_of_the_settings_leaves_volumes_alone_and_one_that_was_typed_is_refused_for_them() {
        let checked = |line: &str| Line::try_parse_from(line.split(' ')).unwrap().prune.checked();
        let usual = checked("ctl --volumes --usual-filter until=24h --usual-filter label!=keep");
        let only = usual.unwrap().only;
        assert!(only.until().is_some() && only.without_labels() == ["keep"]);
        assert!(checked("ctl --filter until=24h").is_ok());
        let refused = checked("ctl --volumes --filter until=24h").unwrap_err().to_string();
        assert!(refused.contains("ctl volume prune"), "{refused}");
    }
}
