//! Implements `ctl image save` and `ctl image load`.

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

/// Save images to a tar archive in OCI layout, compatible with "docker load", "podman load" and
/// skopeo.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  ctl image save app:1.0 db:1.0 -o images.tar\n  ctl image save app | ssh other ctl image load"
)]
pub(crate) struct Save {
    /// Image names or IDs; a name without a tag selects all of its tags
    #[arg(required = true, value_name = "IMAGE")]
    images: Vec<String>,
    /// Write to a file instead of STDOUT
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
}

/// Load images from an archive created by ctl, "docker save", "podman save" or skopeo. It may be
/// compressed with gzip, bzip2, xz or zstd.
#[derive(Debug, Args)]
pub(crate) struct Load {
    /// Read from a tar archive file instead of STDIN
    #[arg(short, long, value_name = "FILE")]
    input: Option<PathBuf>,
    /// Ignored; progress is never shown
    #[arg(short, long)]
    quiet: bool,
}

pub(in crate::command) async fn save(client: &mut Client, args: Save) -> anyhow::Result<ExitCode> {
    if args.output.is_none() && io::stdout().is_terminal() {
        bail!("refusing to write an archive to a terminal; use -o FILE or redirect the output");
    }
    let request = SaveImagesRequest { images: args.images };
    let chunks = client.images.save_images(request).await?.into_inner();
    write_archive(args.output.as_deref(), chunks, |chunk| &chunk.data).await?;
    Ok(ExitCode::SUCCESS)
}

pub(in crate::command) async fn load(client: &mut Client, args: Load) -> anyhow::Result<ExitCode> {
    if args.input.is_none() && io::stdin().is_terminal() {
        bail!("cannot read an archive from a terminal; use -i FILE or redirect the input");
    }
    let load = |parts| {
        let mut images = client.images.clone();
        async move { images.load_images(parts).await }
    };
    let loaded = Archive::open(args.input.as_deref())?.upload(client.is_remote, load).await?;
    for image in loaded.images {
        for (name, before) in &image.moved_tags {
            output::note(format!(
                "warning: {name} previously referred to image {before}; new containers and \
                 services will use the loaded image. To undo: ctl tag {before} {name}",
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
