//! Implements `ctl image import`, which creates an image from a filesystem tarball.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use clap::Args;
use shoal_proto::v1::import_image_request::Part;
use shoal_proto::v1::{ImportImageHeader, ImportImageRequest, Platform};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;

use super::archive_input::Archive;
use crate::cli::platform::platform;
use crate::client::Client;
use crate::ui::output;

/// Create an image from a filesystem tarball, which may be compressed with gzip, bzip2, xz or zstd.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  ctl image import rootfs.tar.gz app:1.0 --cmd '[\"/bin/app\"]' --expose 8080\n  tar -C rootfs -c . | ctl image import - app:1.0 --cmd '[\"/bin/app\"]'"
)]
pub(crate) struct Import {
    /// The archive, or - for standard input
    file: PathBuf,
    /// Image name (NAME[:TAG]); the image is untagged if omitted
    #[arg(default_value = "", hide_default_value = true)]
    image: String,
    /// Default command, as a JSON array or a string for /bin/sh
    #[arg(long)]
    cmd: Option<String>,
    /// Entrypoint, as a JSON array or a string for /bin/sh
    #[arg(long)]
    entrypoint: Option<String>,
    /// Set an environment variable in the image (NAME=VALUE)
    #[arg(short, long)]
    env: Vec<String>,
    /// Expose a port (e.g. 8080 or 53/udp)
    #[arg(long, value_name = "PORT")]
    expose: Vec<String>,
    /// Working directory
    #[arg(long, value_name = "DIR", default_value = "")]
    workdir: String,
    /// User to run the command as (USER[:GROUP])
    #[arg(long, default_value = "")]
    user: String,
    /// Set a label on the image (NAME=VALUE)
    #[arg(long)]
    label: Vec<String>,
    /// Apply a Dockerfile instruction to the image (e.g. 'ENV A=b', 'HEALTHCHECK CMD /ok')
    #[arg(short, long, value_name = "INSTRUCTION")]
    change: Vec<String>,
    /// Set the commit message for the imported image
    #[arg(short, long, default_value = "", hide_default_value = true)]
    message: String,
    /// Platform of the image (e.g. "linux/arm64") [default: the node's platform]
    #[arg(long, value_parser = platform)]
    platform: Option<Platform>,
}

/// Parses a command in Dockerfile exec form (JSON) or shell form.
fn command(text: Option<&String>) -> anyhow::Result<Vec<String>> {
    let Some(text) = text else { return Ok(Vec::new()) };
    if text.trim_start().starts_with('[') {
        return serde_json::from_str(text).with_context(|| {
            format!("{text} is not a JSON array of strings, such as [\"/bin/app\"]")
        });
    }
    Ok(vec!["/bin/sh".to_owned(), "-c".to_owned(), text.clone()])
}

fn port(text: &String) -> String {
    if text.contains('/') { text.clone() } else { format!("{text}/tcp") }
}

pub(in crate::command) async fn run(client: &mut Client, args: Import) -> anyhow::Result<ExitCode> {
    let header = ImportImageHeader {
        reference: args.image.clone(),
        cmd: command(args.cmd.as_ref())?,
        entrypoint: command(args.entrypoint.as_ref())?,
        env: args.env,
        expose: args.expose.iter().map(port).collect(),
        working_dir: args.workdir,
        user: args.user,
        labels: args
            .label
            .iter()
            .map(|label| label.split_once('=').unwrap_or((label, "")))
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect(),
        changes: args.change,
        comment: args.message,
        platform: args.platform,
    };
    let archive = Archive::open(Some(&*args.file).filter(|file| *file != Path::new("-")))?;
    let request = |part| ImportImageRequest { part: Some(part) };
    let import = |parts: ReceiverStream<_>| {
        let (mut images, first) = (client.images.clone(), request(Part::Header(header.clone())));
        let parts = parts.map(move |part| request(Part::Archive(part)));
        async move { images.import_image(tokio_stream::once(first).chain(parts)).await }
    };
    let image = archive.upload(client.is_remote, import).await?.image.unwrap_or_default();
    output::line(image.id)?;
    Ok(ExitCode::SUCCESS)
}
