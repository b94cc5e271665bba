//! `ctl system df`. Layers that several images have are on the disk once, and count once.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use clap::Args;
use shoal_proto::ByteSize;
use shoal_proto::v1::{
    BuildCacheEntry, ContainerStatus, ContainerSummary, ImageLayer, ImageSummary,
    InspectImageRequest, ListContainersRequest, ListImagesRequest, ListVolumesRequest, Volume,
};

use crate::cli::all_nodes;
use crate::client::Client;
use crate::command::build::cache;
use crate::command::container::ls;
use crate::command::image;
use crate::template::object;
use crate::ui::listing::{Format, Row, Table};
use crate::ui::output;

/// How it is shown.
#[derive(Debug, Args)]
pub(crate) struct Df {
    /// Each image, with what it shares with others and what it has alone, each container and each volume
    #[arg(short, long)]
    verbose: bool,
    /// table, json, or a template: '{{.Type}} {{.Size}}'
    #[arg(long, default_value = "table", value_parser = Format::parse, conflicts_with = "verbose")]
    format: Format,
    /// On each node of the cluster
    #[arg(long)]
    all_nodes: bool,
}

const TABLE: Table<'_> = Table {
    heads: &[
        ("Type", "TYPE"),
        ("TotalCount", "TOTAL"),
        ("Active", "ACTIVE"),
        ("Size", "SIZE"),
        ("Reclaimable", "RECLAIMABLE"),
    ],
    shown: &["Type", "TotalCount", "Active", "Size", "Reclaimable"],
};

/// Layers as they are on the disk, and the ids of the images that have them, by their digests.
#[derive(Default)]
struct Layers(BTreeMap<String, (ImageLayer, BTreeSet<String>)>);

impl Layers {
    async fn of(client: &mut Client, images: &[ImageSummary]) -> Self {
        let mut layers = Self::default();
        for image in images {
            let request = InspectImageRequest { image: image.id.clone() };
            // One that has gone meanwhile takes nothing.
            let Ok(found) = client.images.inspect_image(request).await else { continue };
            layers.add(&image.id, found.into_inner().layers);
        }
        layers
    }

    fn add(&mut self, image: &str, layers: impl IntoIterator<Item = ImageLayer>) {
        for layer in layers {
            let (known, images) = self.0.entry(layer.diff_id.clone()).or_default();
            *known = layer;
            images.insert(image.to_owned());
        }
    }

    fn with(&self, is_so: impl Fn(&BTreeSet<String>) -> bool) -> impl Iterator<Item = &ImageLayer> {
        self.0.values().filter(move |(_, images)| is_so(images)).map(|(layer, _)| layer)
    }

    /// Bytes that the disk has of them, with their archives.
    fn on_disk(&self, is_so: impl Fn(&BTreeSet<String>) -> bool) -> u64 {
        self.with(is_so).map(|layer| layer.disk_bytes).sum()
    }

    /// Bytes that the files of those layers hold whose images are so.
    fn size(&self, is_so: impl Fn(&BTreeSet<String>) -> bool) -> u64 {
        self.with(is_so).map(|layer| layer.size).sum()
    }
}

/// What there is on the node.
struct Found {
    images: Vec<ImageSummary>,
    /// Ids of those of no container.
    unused: BTreeSet<String>,
    layers: Layers,
    containers: Vec<ContainerSummary>,
    volumes: Vec<Volume>,
    /// What builds have left for the next ones.
    steps: Vec<BuildCacheEntry>,
}

pub(super) async fn run(client: &mut Client, args: &Df) -> anyhow::Result<ExitCode> {
    all_nodes::each(client, args.all_nodes, async |client| look(client, args).await).await
}

async fn look(client: &mut Client, args: &Df) -> anyhow::Result<ExitCode> {
    let request = ListContainersRequest { all: true, sizes: true };
    let containers = client.containers.list_containers(request).await?.into_inner().containers;
    let images = client.images.list_images(ListImagesRequest::default()).await?.into_inner().images;
    let volumes = client.volumes.list_volumes(ListVolumesRequest { sizes: true }).await?;
    let unused = image::unused(client, true).await?.into_iter().map(|image| image.id).collect();
    let layers = Layers::of(client, &images).await;
    let volumes = volumes.into_inner().volumes;
    let steps = cache::entries(client).await?;
    let found = Found { images, unused, layers, containers, volumes, steps };
    match args.verbose {
        true => found.print_all()?,
        false => args.format.print(TABLE, &found.sums())?,
    }
    Ok(ExitCode::SUCCESS)
}

/// How many there are of a kind and how many are used, and the bytes of all and of those that are not.
fn row(kind: &str, (total, active): (usize, usize), (size, free): (u64, u64)) -> Row {
    let share = free.saturating_mul(100).checked_div(size).unwrap_or(0);
    let fields = object! {
        "Type": kind,
        "TotalCount": total.to_string(),
        "Active": active.to_string(),
        "Size": ByteSize(size).to_string(),
        "Reclaimable": format!("{} ({share}%)", ByteSize(free)),
    };
    Row::new(kind, fields)
}

impl Found {
    fn sums(&self) -> [Row; 4] {
        let is_up = |one: &&ContainerSummary| {
            let status = one.state.as_ref().map(|state| state.status()).unwrap_or_default();
            !matches!(status, ContainerStatus::Created | ContainerStatus::Exited)
        };
        let own = |one: &ContainerSummary| one.own_size.unwrap_or(0);
        let stopped: u64 = self.containers.iter().filter(|one| !is_up(one)).map(own).sum();
        let lonely = self.volumes.iter().filter(|volume| volume.used_by.is_empty());
        // What images need as well is theirs.
        let left = self.steps.iter().filter(|step| !step.in_use);
        let left_size = left.clone().map(|step| step.size_bytes).sum();
        [
            row(
                "Images",
                (self.images.len(), self.images.len().saturating_sub(self.unused.len())),
                (
                    self.layers.on_disk(|_| true),
                    self.layers.on_disk(|images| images.is_subset(&self.unused)),
                ),
            ),
            row(
                "Containers",
                (self.containers.len(), self.containers.iter().filter(is_up).count()),
                (self.containers.iter().map(own).sum(), stopped),
            ),
            row(
                "Local Volumes",
                (self.volumes.len(), self.volumes.len() - lonely.clone().count()),
                (
                    self.volumes.iter().map(|volume| volume.size).sum(),
                    lonely.map(|volume| volume.size).sum(),
                ),
            ),
            row(
                "Build Cache",
                (self.steps.len(), self.steps.len() - left.count()),
                (left_size, left_size),
            ),
        ]
    }

    /// In Docker's four lists.
    fn print_all(&self) -> anyhow::Result<()> {
        output::line("Images space usage:")?;
        let head =
            ["REPOSITORY", "TAG", "IMAGE ID", "SIZE", "SHARED SIZE", "UNIQUE SIZE", "CONTAINERS"];
        output::table(
            &head,
            &self.images.iter().map(|image| self.image(image)).collect::<Vec<_>>(),
        )?;
        output::line("")?;
        output::line("Containers space usage:")?;
        let shown =
            ["ID", "Image", "Command", "LocalVolumes", "Size", "RunningFor", "Status", "Names"];
        let rows: Vec<Row> = self.containers.iter().map(|one| ls::row(one, false)).collect();
        Format::Table.print(Table { shown: &shown, ..ls::TABLE }, &rows)?;
        output::line("")?;
        output::line("Local Volumes space usage:")?;
        let volume = |volume: &Volume| {
            let (links, size) =
                (volume.used_by.len().to_string(), ByteSize(volume.size).to_string());
            vec![volume.name.clone(), links, size]
        };
        let rows: Vec<_> = self.volumes.iter().map(volume).collect();
        output::table(&["VOLUME NAME", "LINKS", "SIZE"], &rows)?;
        output::line("")?;
        let size = self.steps.iter().map(|step| step.size_bytes).sum();
        output::line(format!("Build cache usage: {}", ByteSize(size)))?;
        cache::print(&self.steps)
    }

    fn image(&self, image: &ImageSummary) -> Vec<String> {
        let alone = self.layers.size(|images| images.len() == 1 && images.contains(&image.id));
        let all = self.layers.size(|images| images.contains(&image.id));
        let name = image.tags.first().and_then(|name| name.rsplit_once(':'));
        let (repository, tag) = name.unwrap_or(("<none>", "<none>"));
        let containers = self.containers.iter().filter(|one| one.image_id == image.id).count();
        vec![
            repository.to_owned(),
            tag.to_owned(),
            image::short_id(&image.id, false),
            ByteSize(all).to_string(),
            ByteSize(all - alone).to_string(),
            ByteSize(alone).to_string(),
            containers.to_string(),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_layer_that_images_share_counts_once() {
        let mut layers = Layers::default();
        let add = |layers: &mut Layers, image: &str, own: &[(&str, u64)]| {
            layers.add(
                image,
                own.iter().map(|(digest, size)| ImageLayer {
                    diff_id: (*digest).to_owned(),
                    size: *size,
                    disk_bytes: 2 * size,
                }),
            );
        };
        add(&mut layers, "app", &[("base", 100), ("app", 10)]);
        add(&mut layers, "db", &[("base", 100), ("db", 7)]);
        assert_eq!((layers.size(|_| true), layers.on_disk(|_| true)), (117, 234));
        assert_eq!(layers.size(|images| images.len() == 1 && images.contains("db")), 7);
        let unused = BTreeSet::from(["db".to_owned()]);
        assert_eq!(layers.size(|images| images.is_subset(&unused)), 7, "the base is still needed");
    }
}
