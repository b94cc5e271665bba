//! Defines `ctl image` and implements listing, tagging, verification and removal.

pub(super) mod archive;
pub(super) mod archive_input;
pub(super) mod history;
pub(super) mod import;
mod progress;
pub(super) mod pull;
pub(super) mod push;
mod updates;

use std::collections::BTreeSet;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use shoal_docker::filter::{Filter, image as filter};
use shoal_docker::object;
use shoal_proto::ByteSize;
use shoal_proto::v1::{
    ImageSummary, ListImagesRequest, PruneImagesRequest, RemoveImageRequest, TagImageRequest,
    VerifyImagesRequest,
};
use tonic::Code;

use super::build::{self, Build};
use super::prune::{PruneFilter, print_deleted, print_reclaimed};
use super::{ListArgs, inspect};
use crate::cli::all_nodes;
use crate::cli::lazy_args::LazyArgs;
use crate::cli::report_format::ReportFormat;
use crate::client::Client;
use crate::ui::batch_errors::Batch;
use crate::ui::confirm::confirm;
use crate::ui::listing::{Row, Table};
use crate::ui::{output, time};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Build an image from a Dockerfile (alias for "ctl build")
    Build(LazyArgs<Build>),
    /// Download an image from a registry
    Pull(pull::Pull),
    /// Upload an image to a registry
    Push(push::Push),
    /// List the images on this node
    #[command(visible_alias = "list")]
    Ls(Ls),
    /// Create a tag that refers to an image
    Tag(Tag),
    /// Display detailed information on one or more images
    Inspect(inspect::TypedInspect),
    /// Show the history of an image
    History(history::History),
    /// Save images to a Docker-compatible tar archive
    Save(archive::Save),
    /// Load images from a tar archive or STDIN
    Load(archive::Load),
    /// Verify stored images against their digests
    Verify {
        /// Images to verify [default: all]
        images: Vec<String>,
        #[command(flatten)]
        format: ReportFormat,
    },
    /// Create an image from a filesystem tarball
    Import(Box<import::Import>),
    /// Remove images from this node
    #[command(visible_alias = "remove")]
    Rm(Rm),
    /// Remove unused untagged images
    Prune(Prune),
    /// List, check and apply new images for the tags that services follow
    #[command(subcommand)]
    Updates(updates::Command),
}

/// Options for `ctl image tag`.
#[derive(Debug, Args)]
pub(crate) struct Tag {
    /// Source image name, digest or ID
    image: String,
    /// New tag ([HOST[:PORT]/]NAME[:TAG]); an existing tag is moved to this image
    name: String,
}

/// Options for `ctl image rm`.
#[derive(Debug, Args)]
pub(crate) struct Rm {
    /// Image names, digests or IDs
    #[arg(required = true)]
    images: Vec<String>,
    /// Force removal of an image that has several tags or is in use
    ///
    /// An image used by a task is only untagged. Missing images are reported but do not cause a
    /// failure.
    #[arg(short, long)]
    force: bool,
}

/// Options for `ctl image prune`.
#[derive(Debug, Args)]
pub(crate) struct Prune {
    /// Remove all unused images, not just untagged ones
    #[arg(short, long)]
    pub(super) all: bool,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    pub(super) force: bool,
    #[command(flatten)]
    pub(super) only: PruneFilter,
    /// Prune images on every node
    #[arg(long)]
    pub(super) all_nodes: bool,
}

impl Prune {
    fn request(&self) -> PruneImagesRequest {
        PruneImagesRequest {
            all: self.all,
            until: self.only.until(),
            labels: self.only.labels(),
            without_labels: self.only.without_labels(),
        }
    }
}

/// Options for `ctl image ls`.
#[derive(Debug, Args)]
pub(crate) struct Ls {
    #[command(flatten)]
    ids: ListArgs,
    /// Only show images matching NAME[:TAG]; supports * and ?
    #[arg(value_name = "NAME")]
    name: Option<String>,
    /// Ignored; there are no intermediate images
    #[arg(short, long, hide = true)]
    all: bool,
    /// Filter output: reference=NAME[:TAG], label=NAME[=VALUE], dangling=true|false, before=IMAGE,
    /// since=IMAGE
    #[arg(short, long, value_name = "FILTER", value_parser = filter::parse)]
    filter: Vec<Filter>,
    /// Show digests
    #[arg(long)]
    digests: bool,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    /// List images on every node
    #[arg(long)]
    all_nodes: bool,
}

pub(super) async fn run(client: &mut Client, command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Build(args) => build::run(client, *args.0).await,
        Command::Pull(args) => pull::run(client, args).await,
        Command::Push(args) => push::run(client, args).await,
        Command::Tag(args) => tag(client, args).await,
        Command::Inspect(args) => args.run(client, inspect::Kind::Image).await,
        Command::History(args) => history::run(client, args).await,
        Command::Save(args) => archive::save(client, args).await,
        Command::Load(args) => archive::load(client, args).await,
        Command::Verify { images, format } => verify(client, images, format).await,
        Command::Import(args) => import::run(client, *args).await,
        Command::Ls(args) => ls(client, args).await,
        Command::Rm(args) => rm(client, args).await,
        Command::Updates(command) => updates::run(client, command).await,
        Command::Prune(args) => prune(client, &args).await,
    }
}

pub(super) async fn tag(client: &mut Client, args: Tag) -> anyhow::Result<ExitCode> {
    let Tag { image, name } = args;
    client.images.tag_image(TagImageRequest { image, name, ..Default::default() }).await?;
    Ok(ExitCode::SUCCESS)
}

async fn verify(
    client: &mut Client,
    images: Vec<String>,
    format: ReportFormat,
) -> anyhow::Result<ExitCode> {
    let request = VerifyImagesRequest { images };
    let corruptions = client.images.verify_images(request).await?.into_inner().corruptions;
    if format.is_json() {
        output::json(&corruptions)?;
    } else {
        for corruption in &corruptions {
            output::line(format!("{}: {}", short_id(&corruption.image, false), corruption.reason))?;
        }
    }
    if !corruptions.is_empty() {
        output::note("To repair an image, pull or load it again, then restart its containers.");
    }
    Ok(if corruptions.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

pub(super) async fn rm(client: &mut Client, args: Rm) -> anyhow::Result<ExitCode> {
    let mut outcome = Batch::new();
    for image in args.images {
        let request = RemoveImageRequest { image, force: args.force };
        match client.images.remove_image(request).await {
            // Report the error without failing, as Docker does.
            Err(status) if args.force && status.code() == Code::NotFound => {
                output::print_error(&status.into());
            }
            removed => {
                let Some(removed) = outcome.value(removed) else { continue };
                let removed = removed.into_inner();
                print_removed(&removed.untagged, &removed.deleted)?;
            }
        }
    }
    Ok(outcome.code)
}

async fn prune(client: &mut Client, args: &Prune) -> anyhow::Result<ExitCode> {
    let what = if args.all { "all images" } else { "all untagged images" };
    let scope = if args.all_nodes { "the same node" } else { "this node" };
    if !args.force && !confirm(&format!("{what} that no container on {scope} uses"))? {
        return Ok(ExitCode::SUCCESS);
    }
    let mut freed = 0;
    let code = all_nodes::for_each_node(client, args.all_nodes, async |client| {
        remove_unused(client, args, &mut freed).await
    })
    .await?;
    print_reclaimed(freed)?;
    Ok(code)
}

/// Prunes images and adds the reclaimed bytes to `freed`.
pub(super) async fn remove_unused(
    client: &mut Client,
    args: &Prune,
    freed: &mut u64,
) -> anyhow::Result<ExitCode> {
    let pruned = client.images.prune_images(args.request()).await?.into_inner();
    print_deleted("Images", &prune_lines(&pruned.untagged, &pruned.deleted))?;
    if !pruned.needed.is_empty() {
        let count = pruned.needed.len();
        output::note(format!(
            "Images kept for services or their rollbacks: {count}; use \"ctl rmi\" to remove \
             them anyway"
        ));
    }
    *freed += pruned.freed_bytes;
    Ok(ExitCode::SUCCESS)
}

/// Formats prune results as Docker does. `docker rmi` capitalizes the same lines.
fn prune_lines(untagged: &[String], deleted: &[String]) -> Vec<String> {
    let untagged = untagged.iter().map(|name| format!("untagged: {name}"));
    untagged.chain(deleted.iter().map(|id| format!("deleted: {id}"))).collect()
}

fn print_removed(untagged: &[String], deleted: &[String]) -> anyhow::Result<()> {
    untagged.iter().try_for_each(|name| output::line(format!("Untagged: {name}")))?;
    deleted.iter().try_for_each(|id| output::line(format!("Deleted: {id}")))
}

pub(super) fn short_id(id: &str, no_trunc: bool) -> String {
    let digits = id.strip_prefix("sha256:").unwrap_or(id);
    if no_trunc { id.to_owned() } else { digits.chars().take(12).collect() }
}

pub(super) async fn ls(client: &mut Client, args: Ls) -> anyhow::Result<ExitCode> {
    let node = all_nodes::selector(args.all_nodes);
    let details = args.filter.iter().any(|filter| filter.key == "label");
    let request = ListImagesRequest { node, details, ..ListImagesRequest::default() };
    let listed = client.images.list_images(request).await?.into_inner();

    let mut images = listed.images;
    let named = args.name.clone().map(|value| Filter { key: filter::REFERENCE, value });
    filter::retain_matching(&args.filter, &mut images)?;
    filter::retain_matching(named.as_slice(), &mut images)?;
    // Sort by tag, with untagged images last.
    images.sort_by(|left, right| {
        (left.tags.is_empty(), &left.tags).cmp(&(right.tags.is_empty(), &right.tags))
    });

    let rows = images.iter().flat_map(|image| rows(image, args.no_trunc, args.digests));
    let rows: Vec<Row> = rows.collect();
    let mut shown = vec!["Repository", "Tag", "ID", "CreatedSince", "Size"];
    if args.digests {
        shown.insert(2, "Digest");
    }
    if args.all_nodes {
        shown.push("Node");
    }
    args.ids.print(Table { headers: HEADERS, shown: &shown }, &rows, &images)?;

    if images.is_empty()
        && let Some(hint) = args.name.as_deref().and_then(verb_hint)
    {
        output::note(hint);
    }
    Ok(all_nodes::report(&listed.node_errors))
}

/// Returns a hint if `name` is a command of `ctl image`, as in `ctl images ls`.
fn verb_hint(name: &str) -> Option<String> {
    let is_verb = name == "list" || <Command as Subcommand>::has_subcommand(name);
    is_verb.then(|| format!("No image is named {name}; did you mean \"ctl image {name}\"?"))
}

const HEADERS: &[(&str, &str)] = &[
    ("Repository", "REPOSITORY"),
    ("Tag", "TAG"),
    ("Digest", "DIGEST"),
    ("ID", "IMAGE ID"),
    ("CreatedSince", "CREATED"),
    ("CreatedAt", "CREATED AT"),
    ("Size", "SIZE"),
    ("VirtualSize", "SIZE"),
    ("Containers", "CONTAINERS"),
    ("SharedSize", "SHARED SIZE"),
    ("UniqueSize", "UNIQUE SIZE"),
    ("Node", "NODE"),
];

/// Returns one table row per name of the image.
fn rows(image: &ImageSummary, no_trunc: bool, with_digests: bool) -> Vec<Row> {
    let id = short_id(&image.id, no_trunc);
    let row = |(name, tag, digest): (&str, &str, &str)| {
        let fields = object! {
            "Repository": name,
            "Tag": tag,
            "Digest": digest,
            "ID": &id,
            "CreatedSince": time::ago(image.created.as_ref()),
            "CreatedAt": time::format_go(image.created.as_ref()),
            "Size": ByteSize(image.size).to_string(),
            "VirtualSize": ByteSize(image.size).to_string(),
            // Docker fills these in only for `system df`.
            "Containers": "N/A",
            "SharedSize": "N/A",
            "UniqueSize": "N/A",
            "Node": &image.node_name,
        };
        Row::new(&id, fields)
    };
    names(image, with_digests).into_iter().map(row).collect()
}

/// Returns `(repository, tag, digest)` rows as Docker shows them. Each digest appears with its own
/// repository; multiple digests per repository are listed only if `with_digests` is set.
fn names(image: &ImageSummary, with_digests: bool) -> Vec<(&str, &str, &str)> {
    const NONE: &str = "<none>";
    let tags: Vec<_> = image.tags.iter().filter_map(|tag| tag.rsplit_once(':')).collect();
    let digests: Vec<_> =
        image.digests.iter().filter_map(|digest| digest.split_once('@')).collect();
    // The repositories that have a digest but no tag.
    let untagged: BTreeSet<&str> = digests
        .iter()
        .map(|(repository, _)| *repository)
        .filter(|repository| tags.iter().all(|(tagged, _)| tagged != repository))
        .collect();

    let mut names = Vec::new();
    for (repository, tag) in
        tags.into_iter().chain(untagged.into_iter().map(|repository| (repository, NONE)))
    {
        let repository_digests =
            digests.iter().filter(|(name, _)| *name == repository).map(|(_, digest)| *digest);
        let limit = if with_digests { usize::MAX } else { 1 };
        let before = names.len();
        names.extend(repository_digests.take(limit).map(|digest| (repository, tag, digest)));
        if names.len() == before {
            names.push((repository, tag, NONE));
        }
    }

    if names.is_empty() {
        names.push((NONE, NONE, NONE));
    }
    names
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
    fn digest_is_listed_with_its_repository() {
        let all = |texts: &[&str]| texts.iter().map(|&text| text.to_owned()).collect();
        let image = |tags: &[&str], digests: &[&str]| ImageSummary {
            tags: all(tags),
            digests: all(digests),
            ..ImageSummary::default()
        };
        let pushed =
            image(&["own:1", "r.lan:5000/a:1"], &["r.lan:5000/a@x", "r.lan:5000/a@y", "b@z"]);
        let short = [("own", "1", "<none>"), ("r.lan:5000/a", "1", "x"), ("b", "<none>", "z")];
        assert_eq!(names(&pushed, false), short);
        assert!(names(&pushed, true).contains(&("r.lan:5000/a", "1", "y")));
        assert_eq!(names(&image(&[], &[]), true), [("<none>", "<none>", "<none>")]);
    }

    #[test]
    fn untagged_lines_precede_deleted_lines() {
        let list_of = |text: &str| [text.to_owned()];
        assert_eq!(
            prune_lines(&list_of("web:1"), &list_of("sha256:0")),
            ["untagged: web:1", "deleted: sha256:0"]
        );
    }

    #[test]
    fn prune_filters_match_docker() {
        let line =
            "ctl -a --filter until=24h --filter until=1h --filter label=a=b --filter label!=keep";
        let request = Line::try_parse_from(line.split(' ')).unwrap().prune.request();
        assert_eq!(
            (request.labels, request.without_labels),
            (vec!["a=b".to_owned()], vec!["keep".to_owned()])
        );
        let day_ago = time::parse("24h").unwrap().seconds;
        assert!((day_ago - 5..=day_ago).contains(&request.until.unwrap().seconds));
        for wrong in ["--filter=until=soon", "--filter=size=1"] {
            assert!(Line::try_parse_from(["ctl", wrong]).is_err(), "{wrong}");
        }
    }
}
