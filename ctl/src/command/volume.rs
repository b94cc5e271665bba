//! Implements the `ctl volume` subcommands.

mod archive;
pub(super) mod backup;
mod browse;
mod cluster_ls;
pub(crate) mod locate;
pub(super) mod operation;
pub(super) mod records;
mod recover;
pub(super) mod relocate;
mod remove;
mod rerun;
mod verify;

use std::process::ExitCode;
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use shoal_docker::filter::volume::{matcher, parse as filter};
use shoal_docker::filter::{Filter, FilterError, parse_bool};
use shoal_docker::object;
use shoal_proto::ByteSize;
use shoal_proto::v1::{
    ClusterVolume, CreateVolumeRequest, ListVolumesRequest, PruneVolumesRequest, Volume,
};
use tonic::Status;

use super::container::options::pairs;
use super::prune::{PruneFilter, print_reclaimed, report};
use super::{ListArgs, inspect};
use crate::cli::all_nodes::for_each_node;
use crate::client::Client;
use crate::ui::confirm::{self, confirm};
use crate::ui::listing::{Row, Table, label, labels};
use crate::ui::natural_sort::natural_key;
use crate::ui::output;

/// How long `ls` waits for the managers, which a local listing does not need.
const HINT_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a volume on this node; an existing volume is left unchanged
    Create(Create),
    /// List the volumes on this node or in the cluster
    #[command(visible_alias = "list")]
    Ls(Ls),
    /// Back up a volume with restic and print the snapshot ID
    Backup(backup::Backup),
    /// List the backups of a volume
    Snapshots(backup::Snapshots),
    /// Restore a backup into a new copy of a volume and switch its services to it
    Restore(backup::Restore),
    /// Make the copy on a node the current copy of a volume or host path
    Adopt(recover::Adopt),
    /// Let services start with an empty volume or host path in place of their data
    Reset(recover::Reset),
    /// Display detailed information on one or more volumes
    Inspect {
        #[command(flatten)]
        args: inspect::TypedInspect,
        /// Inspect the copy on this node, like NAME@NODE [default: the local or the current copy]
        #[arg(long, value_parser = NonEmptyStringValueParser::new())]
        node: Option<String>,
    },
    /// Remove unused volumes and their data
    ///
    /// For a host path, or a volume whose node was removed, removes only the cluster's record.
    #[command(visible_alias = "remove")]
    Rm {
        /// Volume names
        #[arg(required = true, value_parser = NonEmptyStringValueParser::new())]
        volumes: Vec<String>,
        /// Do not prompt if a service needs a volume, and do not fail if a volume does not exist
        #[arg(short, long)]
        force: bool,
        /// Remove the copy on this node, like NAME@NODE [default: the local or the only copy]
        #[arg(long, value_parser = NonEmptyStringValueParser::new())]
        node: Option<String>,
    },
    /// Remove unused anonymous volumes and their data from a node
    Prune(Prune),
    /// Move a volume and its services to another node
    Move(relocate::Move),
    /// Compare the two copies of a mirrored volume, or repair its filesystem
    Verify(verify::Verify),
    /// List a directory in a volume
    Files(browse::Files),
    /// Print or download a file in a volume
    Cat(browse::Cat),
    /// Write the contents of a volume to a tar archive
    Export(archive::Export),
    /// Create or replace a volume from a tar archive
    Import(archive::Import),
    /// Cancel the move, import, backup or restore of a volume
    Cancel {
        /// Volume name
        name: String,
    },
}

/// Options for `ctl volume create`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  ctl volume create data\n  ctl volume create --opt type=nfs --opt device=:/exports \
                  --opt o=addr=10.0.0.1,nfsvers=4 share\n  ctl volume create --opt type=tmpfs --opt \
                  o=size=100m scratch"
)]
pub(crate) struct Create {
    /// Volume name [default: generated]
    name: Option<String>,
    /// Volume name (Docker's legacy syntax)
    #[arg(long = "name", hide = true, value_name = "NAME", conflicts_with = "name")]
    named: Option<String>,
    /// Set a label on the volume (NAME=VALUE)
    #[arg(long)]
    label: Vec<String>,
    /// Set driver options as for mount(8): type=nfs|cifs|tmpfs|none|…, device=…, o=…
    #[arg(short, long, value_name = "NAME=VALUE")]
    opt: Vec<String>,
    /// Volume driver (only "local" is supported)
    #[arg(short, long, value_parser = ["local"], hide = true)]
    driver: Option<String>,
}

/// Options for `ctl volume ls`.
#[derive(Debug, Args)]
pub(crate) struct Ls {
    #[command(flatten)]
    ids: ListArgs,
    /// Filter output: name=PATTERN, label=…[=…], driver=…, dangling=true|false
    #[arg(short, long, value_name = "FILTER", value_parser = filter)]
    filter: Vec<Filter>,
    /// List the volumes and writable host paths of all nodes, with size, users and last backup
    #[arg(long)]
    all_nodes: bool,
    /// List the volumes of another node
    #[arg(long, conflicts_with = "all_nodes", value_parser = NonEmptyStringValueParser::new())]
    node: Option<String>,
}

/// Options for `ctl volume prune`.
#[derive(Debug, Args)]
pub(crate) struct Prune {
    /// Also remove unused named volumes, and anonymous volumes to which a service has written
    #[arg(short, long)]
    pub(super) all: bool,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    pub(super) force: bool,
    /// Provide filter values: name=PATTERN, label=…[=…], label!=…[=…], all=true (same as --all),
    /// stale=true (only the copies left by a move, restore, adopt or reset)
    #[arg(long, value_name = "FILTER", value_parser = prune_filter)]
    pub(super) filter: Vec<Filter>,
    /// Prune the volumes of another node
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    node: Option<String>,
    /// Prune the volumes of every node
    #[arg(long, conflicts_with = "node")]
    all_nodes: bool,
}

impl Prune {
    /// Creates options that prune the anonymous volumes matching the label filters.
    pub(super) fn anonymous(filters: &PruneFilter) -> Self {
        let filter = |key| move |value| Filter { key, value };
        let labels = filters.labels().into_iter().map(filter("label"));
        let others = filters.without_labels().into_iter().map(filter("label!"));
        let filter = labels.chain(others).collect();
        Self { all: false, force: false, filter, node: None, all_nodes: false }
    }
}

fn prune_filter(text: &str) -> Result<Filter, FilterError> {
    let filter = Filter::with_pattern(text, &["name", "label", "label!", "all", "stale"])?;
    if filter.key == "stale" { filter.boolean() } else { Ok(filter) }
}

pub(super) async fn run(client: &mut Client, command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Create(Create { name, named, label, opt, .. }) => {
            let options = pairs(&opt);
            let name = name.or(named).unwrap_or_default();
            let request = CreateVolumeRequest { name, labels: pairs(&label), options };
            let created = client.volumes.create_volume(request).await?.into_inner();
            output::line(created.name)?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Adopt(args) => recover::adopt(client, args).await,
        Command::Reset(args) => recover::reset(client, args).await,
        Command::Ls(args) if args.all_nodes => cluster_ls::run(client, &args).await,
        Command::Ls(args) => ls(client, &args).await,
        Command::Backup(args) => backup::back_up(client, args).await,
        Command::Snapshots(args) => backup::snapshots(client, args).await,
        Command::Restore(args) => backup::restore(client, args).await,
        Command::Inspect { args, node } => {
            let args = args.map_names(|name| locate::qualify(name, node.as_deref()));
            args.run(client, inspect::Kind::Volume).await
        }
        Command::Rm { volumes, force, node } => {
            let names = volumes.into_iter().map(|name| locate::qualify(name, node.as_deref()));
            remove::run(client, names.collect(), force).await
        }
        Command::Prune(args) => match &args.node {
            Some(node) => prune(&mut client.for_node(node), &args).await,
            None => {
                for_each_node(client, args.all_nodes, async |node| prune(node, &args).await).await
            }
        },
        Command::Move(args) => relocate::run(client, args).await,
        Command::Verify(args) => verify::run(client, args).await,
        Command::Files(args) => browse::files(client, args).await,
        Command::Cat(args) => browse::cat(client, args).await,
        Command::Export(args) => archive::export(client, args).await,
        Command::Import(args) => archive::import(client, args).await,
        Command::Cancel { name } => operation::cancel(client, &name).await,
    }
}

async fn ls(client: &mut Client, args: &Ls) -> anyhow::Result<ExitCode> {
    let request =
        ListVolumesRequest { node: args.node.clone().unwrap_or_default(), ..Default::default() };
    let mut volumes = client.volumes.list_volumes(request).await?.into_inner().volumes;
    volumes.retain(matcher(&args.filter)?);
    volumes.sort_by_cached_key(|volume| natural_key(&volume.name));

    let may_have_mirror = volumes.iter().any(|volume| !volume.copy_id.is_empty());
    let mirrored = match may_have_mirror && !args.ids.quiet {
        true => records::mirrored(client.clone()).await,
        false => Vec::new(),
    };
    let mirror_record = |volume: &Volume| {
        mirrored.iter().find(|record| record.name == volume.name && !volume.stale)
    };

    let rows: Vec<Row> = volumes.iter().map(|volume| row(volume, mirror_record(volume))).collect();
    let has_mirror = volumes.iter().any(|volume| mirror_record(volume).is_some());
    args.ids.print(if has_mirror { MIRROR_TABLE } else { TABLE }, &rows, &volumes)?;
    volumes.iter().for_each(|volume| backup::warn(&volume.name, volume.backup.as_ref()));

    if args.node.is_none() && args.filter.is_empty() && !args.ids.quiet {
        let known = tokio::time::timeout(HINT_TIMEOUT, locate::known_names(client)).await;
        let mut cluster_names = known.iter().flatten();
        let has_remote_volumes =
            cluster_names.any(|name| volumes.iter().all(|local| local.name != *name));
        if has_remote_volumes {
            output::note("Other nodes have more volumes; add --all-nodes to list them.");
        }
    }
    Ok(ExitCode::SUCCESS)
}

const TABLE: Table<'_> = Table {
    headers: &[
        ("Driver", "DRIVER"),
        ("Name", "VOLUME NAME"),
        ("Scope", "SCOPE"),
        ("Mountpoint", "MOUNTPOINT"),
        ("Links", "LINKS"),
        ("Size", "SIZE"),
        ("Labels", "LABELS"),
        ("Mirror", "MIRROR"),
        ("Verified", "VERIFIED"),
    ],
    shown: &["Driver", "Name"],
};

/// The table for a listing that has a mirrored volume.
const MIRROR_TABLE: Table<'_> = Table { shown: &["Driver", "Name", "Mirror", "Verified"], ..TABLE };

fn row(volume: &Volume, record: Option<&ClusterVolume>) -> Row {
    let fields = object! {
        "Driver": &volume.driver,
        "Name": &volume.name,
        "Scope": "local",
        "Mountpoint": &volume.mountpoint,
        "Links": volume.used_by.len().to_string(),
        // As in Docker, only `system df` computes sizes.
        "Size": "N/A",
        "Mirror": record.and_then(records::protection).unwrap_or_default(),
        "Verified": record.and_then(records::last_verification).unwrap_or_default(),
        "Labels": labels(&volume.labels),
        "Label": label(&volume.labels),
    };
    Row::new(&volume.name, fields)
}

/// Prints and returns the volumes that `args` would delete.
pub(super) async fn preview_prune(
    client: &mut Client,
    args: &Prune,
) -> Result<Vec<Volume>, Status> {
    let request = PruneVolumesRequest { dry_run: true, ..prune_request(args) };
    let selected = client.volumes.prune_volumes(request).await?.into_inner().selected;
    let describe = |volume: &Volume| {
        let kind = match (volume.stale, volume.service_data) {
            (true, _) => ", stale copy",
            (false, true) => ", written by a service",
            (false, false) => "",
        };
        format!("{} ({}){kind}", volume.name, ByteSize(volume.size))
    };
    if !args.force {
        confirm::list("Volumes to delete", selected.iter().map(describe));
    }
    for volume in &selected {
        remove::warn_if_last_copy(client, volume).await;
    }
    Ok(selected)
}

async fn prune(client: &mut Client, args: &Prune) -> anyhow::Result<ExitCode> {
    let selected = preview_prune(client, args).await?;
    if selected.is_empty() {
        print_reclaimed(0)?;
        return Ok(ExitCode::SUCCESS);
    }

    if !args.force && !confirm("these volumes and their data")? {
        return Ok(ExitCode::SUCCESS);
    }

    // Spare the volumes that have become unused since they were listed.
    let names = selected.iter().map(|volume| volume.name.clone()).collect();
    let request = PruneVolumesRequest { names, ..prune_request(args) };
    let pruned = client.volumes.prune_volumes(request).await?.into_inner();
    let code = report("Volumes", &pruned.removed, &pruned.errors)?;
    print_reclaimed(pruned.freed_bytes)?;
    Ok(code)
}

/// Removes the matching unused volumes and adds the reclaimed bytes to `freed`.
pub(super) async fn remove_unused(
    client: &mut Client,
    args: &Prune,
    freed: &mut u64,
) -> anyhow::Result<ExitCode> {
    let pruned = client.volumes.prune_volumes(prune_request(args)).await?.into_inner();
    *freed += pruned.freed_bytes;
    report("Volumes", &pruned.removed, &pruned.errors)
}

fn prune_request(args: &Prune) -> PruneVolumesRequest {
    let is_all = |filter: &Filter| filter.key == "all" && parse_bool(&filter.value) == Some(true);
    let stale = args.filter.iter().find(|filter| filter.key == "stale");
    let stale = stale.and_then(|filter| parse_bool(&filter.value));
    let all = args.all || stale == Some(true) || args.filter.iter().any(is_all);
    let values = |key| {
        let filters = args.filter.iter().filter(|filter| filter.key == key);
        filters.map(|filter| filter.value.clone()).collect()
    };
    PruneVolumesRequest {
        all,
        stale,
        labels: values("label"),
        without_labels: values("label!"),
        name_patterns: values("name"),
        ..PruneVolumesRequest::default()
    }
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

    fn volume(name: &str, anonymous: bool, used_by: &[&str]) -> Volume {
        Volume {
            name: name.to_owned(),
            driver: "local".to_owned(),
            labels: [("team".to_owned(), "a".to_owned())].into(),
            anonymous,
            used_by: used_by.iter().map(|&name| name.to_owned()).collect(),
            ..Volume::default()
        }
    }

    #[test]
    fn filters_match_names_labels_and_usage() {
        let shown = volume("app_data", false, &["web"]);
        let shows = |text: &str| matcher(&[filter(text).unwrap()]).unwrap()(&shown);
        for text in [
            "name=data",
            "name=^app.data$",
            "label=team",
            "label=team=a",
            "driver=local",
            "dangling=false",
        ] {
            assert!(shows(text), "{text}");
        }
        for text in ["name=x", "label=team=b", "driver=nfs", "dangling=true", "dangling=1"] {
            assert!(!shows(text), "{text}");
        }
        assert!(filter("dangling=perhaps").unwrap_err().to_string().contains("true or false"));
        assert!(
            filter("size=1").unwrap_err().to_string().contains("name, label, driver, dangling")
        );
        assert!(filter("name=(").is_err() && prune_filter("name=(").is_err());
    }

    #[test]
    fn prune_flags_map_to_the_request() {
        let request =
            |line: &str| prune_request(&Line::try_parse_from(line.split(' ')).unwrap().prune);
        assert_eq!(request("ctl"), PruneVolumesRequest::default());
        assert!(request("ctl --all").all && request("ctl --filter all=1").all);
        let filtered = request("ctl -a --filter name=a --filter label=b --filter label!=c");
        assert_eq!(
            [filtered.name_patterns, filtered.labels, filtered.without_labels],
            [["a"], ["b"], ["c"]]
        );
    }
}
