//! `ctl image save` and `ctl image load`.

use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::bail;
use clap::Args;
use shoal_proto::v1::SaveImagesRequest;

use super::archive_input::Archive;
use super::short_id;
use crate::client::Client;
use crate::host::atomic_file::write_archive;
use crate::ui::output;

/// Write images as a tar archive: an OCI layout that "docker load", "podman load" and skopeo read as well.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  ctl image save app:1.0 db:1.0 -o images.tar\n  ctl image save app | ssh other ctl image load"
)]
pub(crate) struct Save {
    /// The images, by name or id; a name without a tag: all tags of it
    #[arg(required = true, value_name = "IMAGE")]
    images: Vec<String>,
    /// Where to [default: standard output]
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
}

/// Take in the images of an archive that this, "docker save", "podman save" or skopeo has written, plain or
/// compressed with gzip, bzip2, xz or zstd.
#[derive(Debug, Args)]
pub(crate) struct Load {
    /// The archive [default: standard input]
    #[arg(short, long, value_name = "FILE")]
    input: Option<PathBuf>,
    /// Show no progress, which is so anyway
    #[arg(short, long)]
    quiet: bool,
}

pub(in crate::command) async fn save(client: &mut Client, args: Save) -> anyhow::Result<ExitCode> {
    if args.output.is_none() && io::stdout().is_terminal() {
        bail!("an archive is not for a terminal; name a file with -o, or redirect the output");
    }
    let request = SaveImagesRequest { images: args.images };
    let chunks = client.images.save_images(request).await?.into_inner();
    write_archive(args.output.as_deref(), chunks, |chunk| &chunk.data).await?;
    Ok(ExitCode::SUCCESS)
}

pub(in crate::command) async fn load(client: &mut Client, args: Load) -> anyhow::Result<ExitCode> {
    if args.input.is_none() && io::stdin().is_terminal() {
        bail!(
            "an archive does not come from a terminal; name a file with -i, or redirect the input"
        );
    }
    let load = |parts| {
        let mut images = client.images.clone();
        async move { images.load_images(parts).await }
    };
    let loaded = Archive::open(args.input.as_deref())?.give(load).await?;
    for image in loaded.images {
        for (name, before) in &image.taken_from {
            output::note(format!(
                "warning: {name} was image {before}; containers and services made from now on get the archive's. \
                 To take that back: ctl tag {before} {name}",
                before = short_id(before, false)
            ));
        }
        match &image.names[..] {
            [] => output::line(format!("Loaded image ID: {}", short_id(&image.id, true)))?,
            names => {
                names.iter().try_for_each(|name| output::line(format!("Loaded image: {name}")))?
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}
