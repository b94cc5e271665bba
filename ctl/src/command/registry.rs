//! Implements `ctl registry`, which manages the cluster's built-in registry.

mod user;

use std::process::ExitCode;

use clap::{Args, Subcommand};
use shoal_docker::object;
use shoal_proto::spec::image_name::{self, CLUSTER};
use shoal_proto::v1::{
    ListPayloadsRequest, PayloadKind, PayloadSummary, PruneRegistryRequest, RemovePayloadRequest,
};

use super::ListArgs;
use crate::cli::known_names;
use crate::client::Client;
use crate::ui::batch_errors::Batch;
use crate::ui::confirm::confirm;
use crate::ui::listing::{Row, Table};
use crate::ui::natural_sort::natural_key;
use crate::ui::{output, time};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List the tags and digests in the built-in registry
    #[command(
        visible_alias = "list",
        after_help = "Examples:\n  ctl push cluster/app:1\n  ctl registry ls app"
    )]
    Ls(Ls),
    /// Remove tags, or use NAME@DIGEST to remove a manifest and all of its tags
    #[command(visible_alias = "remove")]
    Rm(Rm),
    /// Remove manifests that no tag or service revision references
    Prune(Prune),
    /// Manage users who can access the registry from outside the cluster
    #[command(subcommand)]
    User(user::Command),
}

/// Options for `ctl registry ls`.
#[derive(Debug, Args)]
pub(crate) struct Ls {
    #[command(flatten)]
    ids: ListArgs,
    /// Only list tags of this repository
    repository: Option<String>,
}

/// Options for `ctl registry rm`.
#[derive(Debug, Args)]
pub(crate) struct Rm {
    /// Tags: [cluster/]NAME[:TAG], or NAME@DIGEST
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
}

/// Options for `ctl registry prune`.
#[derive(Debug, Args)]
pub(crate) struct Prune {
    /// Do not prompt for confirmation
    #[arg(short, long)]
    force: bool,
}

pub(super) async fn run(client: &mut Client, command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Ls(args) => ls(client, args).await,
        Command::Rm(args) => rm(client, args).await,
        Command::Prune(args) => prune(client, &args).await,
        Command::User(command) => user::run(client, command).await,
    }
}

/// Strips the `cluster/` prefix, giving the name as the registry stores it.
fn strip_cluster_prefix(name: &str) -> &str {
    name.strip_prefix(CLUSTER).and_then(|name| name.strip_prefix('/')).unwrap_or(name)
}

async fn ls(client: &mut Client, args: Ls) -> anyhow::Result<ExitCode> {
    let request = ListPayloadsRequest { kind: PayloadKind::Tag.into(), ..Default::default() };
    let mut tags = client.list(request).await?;
    if let Some(repository) = &args.repository {
        tags.retain(|tag| name(tag).split(':').next() == Some(strip_cluster_prefix(repository)));
        if tags.is_empty() {
            return Err(known_names::unknown("repository", repository));
        }
    }
    tags.sort_by_cached_key(|tag| natural_key(name(tag)));
    let rows: Vec<Row> = tags.iter().map(row).collect();
    args.ids.print(TABLE, &rows, &tags)?;
    Ok(ExitCode::SUCCESS)
}

const TABLE: Table<'_> = Table {
    headers: &[
        ("Repository", "REPOSITORY"),
        ("Tag", "TAG"),
        ("Digest", "DIGEST"),
        ("PushedSince", "PUSHED"),
    ],
    shown: &["Repository", "Tag", "Digest", "PushedSince"],
};

fn name(tag: &PayloadSummary) -> &str {
    let spec = tag.payload.as_ref().and_then(|payload| payload.spec.as_ref());
    spec.map_or("", |spec| spec.name.as_str())
}

fn row(tag: &PayloadSummary) -> Row {
    let payload = tag.payload.clone().unwrap_or_default();
    let pushed = payload.meta.and_then(|meta| meta.created_at);
    let (repository, version) = name(tag).split_once(':').unwrap_or_default();
    // Show the name in the form that other commands accept.
    let repository = format!("{CLUSTER}/{repository}");
    let id = format!("{repository}:{version}");
    let fields = object! {
        "Repository": repository,
        "Tag": version,
        "Digest": String::from_utf8_lossy(&payload.data).into_owned(),
        "PushedSince": time::ago(pushed.as_ref()),
    };
    Row::new(id, fields)
}

async fn rm(client: &mut Client, args: Rm) -> anyhow::Result<ExitCode> {
    let mut outcome = Batch::new();
    for name in args.names {
        let payload = image_name::with_default_tag(strip_cluster_prefix(&name));
        if payload.contains('@') {
            // Remove the tags first so that none is left dangling.
            let request =
                ListPayloadsRequest { kind: PayloadKind::Tag.into(), ..Default::default() };
            let tags = client.list(request).await?;
            for tag in tags.iter().filter(|tag| points_to(tag, &payload)) {
                let removed = remove(client, PayloadKind::Tag, self::name(tag).to_owned()).await;
                outcome.add(removed, |name| format!("Untagged: {CLUSTER}/{name}"))?;
            }
            let removed = remove(client, PayloadKind::Manifest, payload).await;
            outcome.add(removed, |name| format!("Deleted: {CLUSTER}/{name}"))?;
        } else {
            let removed = remove(client, PayloadKind::Tag, payload).await;
            outcome.add(removed, |name| format!("Untagged: {CLUSTER}/{name}"))?;
        }
    }
    Ok(outcome.code)
}

/// Returns whether `tag` points to `manifest`, given as `NAME@DIGEST`.
fn points_to(tag: &PayloadSummary, manifest: &str) -> bool {
    let digest = tag.payload.as_ref().map(|payload| payload.data.as_slice()).unwrap_or_default();
    let repository = name(tag).split(':').next().unwrap_or_default();
    manifest.split_once('@') == Some((repository, &*String::from_utf8_lossy(digest)))
}

/// Removes a tag or manifest and returns its name.
async fn remove(
    client: &mut Client,
    kind: PayloadKind,
    payload: String,
) -> Result<String, tonic::Status> {
    let request = RemovePayloadRequest { kind: kind.into(), payload };
    Ok(client.control.remove_payload(request).await?.into_inner().name)
}

async fn prune(client: &mut Client, args: &Prune) -> anyhow::Result<ExitCode> {
    let what = "all manifests in the cluster's registry that no tag or service references";
    if !args.force && !confirm(what)? {
        return Ok(ExitCode::SUCCESS);
    }
    let pruned = client.control.prune_registry(PruneRegistryRequest {}).await?.into_inner();
    for name in &pruned.manifests {
        output::line(format!("Deleted: {CLUSTER}/{name}"))?;
    }
    output::note("Unused layers will be deleted within two hours.");
    Ok(ExitCode::SUCCESS)
}
