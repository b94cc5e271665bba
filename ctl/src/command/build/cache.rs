//! Build cache commands: `ctl builder du` and `ctl build prune`.

use std::process::ExitCode;

use clap::Args;
use shoal_docker::object;
use shoal_proto::v1::{BuildCacheEntry, ListBuildCacheRequest, PruneBuildCacheRequest};
use shoal_proto::{ByteSize, Timestamp};

use crate::client::Client;
use crate::command::ListArgs;
use crate::command::prune::{PruneFilter, print_deleted, print_reclaimed};
use crate::ui::confirm::confirm;
use crate::ui::listing::{Format, Row, Table};
use crate::ui::{output, time};

/// Options for `ctl builder du`.
#[derive(Debug, Args)]
pub(crate) struct Du {
    #[command(flatten)]
    ids: ListArgs,
    /// Do not truncate output
    #[arg(long, alias = "verbose")]
    no_trunc: bool,
}

/// Options for `ctl builder prune`.
#[derive(Debug, Args)]
pub(crate) struct Prune {
    /// Also remove recently used entries and cache mounts
    #[arg(short, long)]
    all: bool,
    /// Only remove entries unused since a given time (e.g. "until=24h")
    #[arg(long, value_name = "FILTER", value_parser = until)]
    filter: Option<Timestamp>,
    /// Amount of cache to keep (e.g. "10GB")
    #[arg(long, aliases = ["keep-storage", "max-used-space"], value_name = "SIZE", default_value = "0")]
    reserved_space: ByteSize,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    force: bool,
}

impl Prune {
    /// Creates options for an already confirmed prune. Returns `None` if there is a label filter,
    /// because cache entries have no labels.
    pub(in crate::command) fn confirmed(all: bool, only: &PruneFilter) -> Option<Self> {
        let has_label_filter = !(only.labels().is_empty() && only.without_labels().is_empty());
        let prune = Self { all, filter: only.until(), reserved_space: ByteSize(0), force: true };
        (!has_label_filter).then_some(prune)
    }
}

fn until(text: &str) -> Result<Timestamp, String> {
    match text.split_once('=') {
        Some(("until" | "unused-for", time)) => time::parse(time),
        _ => Err(format!("invalid filter {text:?}: expected until=TIME")),
    }
}

pub(in crate::command) async fn prune(
    client: &mut Client,
    args: &Prune,
) -> anyhow::Result<ExitCode> {
    let what = match args.all {
        true => "all build cache, including cache mounts",
        false => "all build cache that has not been used recently",
    };
    if !args.force && !confirm(what)? {
        return Ok(ExitCode::SUCCESS);
    }
    let mut freed = 0;
    let code = remove_unused(client, args, &mut freed).await?;
    print_reclaimed(freed)?;
    Ok(code)
}

/// Prunes the build cache and adds the reclaimed bytes to `freed`.
pub(in crate::command) async fn remove_unused(
    client: &mut Client,
    args: &Prune,
    freed: &mut u64,
) -> anyhow::Result<ExitCode> {
    let request = PruneBuildCacheRequest {
        all: args.all,
        until: args.filter,
        keep_bytes: args.reserved_space.0,
        kind: String::new(),
    };
    let pruned = client.builds.prune_build_cache(request).await?.into_inner();
    print_deleted("build cache objects", &pruned.removed)?;
    *freed += pruned.freed_bytes;
    Ok(ExitCode::SUCCESS)
}

pub(in crate::command) async fn entries(
    client: &mut Client,
) -> anyhow::Result<Vec<BuildCacheEntry>> {
    let request = ListBuildCacheRequest {};
    Ok(client.builds.list_build_cache(request).await?.into_inner().entries)
}

const TABLE: Table<'_> = Table {
    headers: &[
        ("ID", "ID"),
        ("CacheType", "TYPE"),
        ("Size", "SIZE"),
        ("CreatedSince", "CREATED"),
        ("LastUsedSince", "LAST USED"),
        ("UsageCount", "USAGE"),
        ("InUse", "IN USE"),
        ("Description", "DESCRIPTION"),
    ],
    shown: &["ID", "CacheType", "Size", "LastUsedSince", "UsageCount", "Description"],
};

/// Maximum number of characters shown of a step description.
const MAX_DESCRIPTION_LEN: usize = 60;

pub(in crate::command) fn row(entry: &BuildCacheEntry, no_trunc: bool) -> Row {
    let description = match no_trunc {
        true => entry.description.clone(),
        false => output::truncate(&entry.description, MAX_DESCRIPTION_LEN),
    };
    let fields = object! {
        "ID": output::short(&entry.id, no_trunc),
        "CacheType": &entry.kind,
        "Size": ByteSize(entry.size_bytes).to_string(),
        "CreatedSince": time::ago(entry.created_at.as_ref()),
        "LastUsedSince": time::ago(entry.used_at.as_ref()),
        "UsageCount": entry.uses.to_string(),
        "InUse": entry.in_use.to_string(),
        "Description": description,
    };
    Row::new(&entry.id, fields)
}

/// Prints the cache entries as a table.
pub(in crate::command) fn print(entries: &[BuildCacheEntry]) -> anyhow::Result<()> {
    let rows: Vec<Row> = entries.iter().map(|entry| row(entry, false)).collect();
    Format::Table.print(TABLE, &rows)
}

pub(in crate::command) async fn du(client: &mut Client, args: &Du) -> anyhow::Result<ExitCode> {
    let entries = entries(client).await?;
    let rows: Vec<Row> = entries.iter().map(|entry| row(entry, args.no_trunc)).collect();
    args.ids.print(TABLE, &rows, &entries)?;
    Ok(ExitCode::SUCCESS)
}
