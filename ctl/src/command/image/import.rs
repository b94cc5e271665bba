//! `ctl image import`.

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

/// Make an image of a tar archive of a root file system, plain or compressed with gzip, bzip2, xz or zstd.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  ctl image import rootfs.tar.gz app:1.0 --cmd '[\"/bin/app\"]' --expose 8080\n  tar -C rootfs -c . | ctl image import - app:1.0 --cmd '[\"/bin/app\"]'"
)]
pub(crate) struct Import {
    /// The archive, or - for standard input
    file: PathBuf,
    /// Name of the image: NAME[:TAG]; without one it has its id alone
    #[arg(default_value = "", hide_default_value = true)]
    image: String,
    /// Command: a JSON list of arguments, or a line that /bin/sh runs
    #[arg(long)]
    cmd: Option<String>,
    /// Entrypoint: a JSON list of arguments, or a line that /bin/sh runs
    #[arg(long)]
    entrypoint: Option<String>,
    /// Variable in the image: NAME=VALUE
    #[arg(short, long)]
    env: Vec<String>,
    /// Port that the image's program listens on: 8080 or 53/udp
    #[arg(long, value_name = "PORT")]
    expose: Vec<String>,
    /// Working directory
    #[arg(long, value_name = "DIR", default_value = "")]
    workdir: String,
    /// User, and group, of the command
    #[arg(long, default_value = "")]
    user: String,
    /// Label: NAME=VALUE
    #[arg(long)]
    label: Vec<String>,
    /// Instruction of a Dockerfile that changes how it is run: 'ENV A=b', 'HEALTHCHECK CMD /ok'
    #[arg(short, long, value_name = "INSTRUCTION")]
    change: Vec<String>,
    /// What the image's history says
    #[arg(short, long, default_value = "", hide_default_value = true)]
    message: String,
    /// What it runs on: linux/arm64 [default: this node]
    #[arg(long, value_parser = platform)]
    platform: Option<Platform>,
}

/// As in a Dockerfile: JSON is taken as it is, anything else is for the shell.
fn command(text: Option<&String>) -> anyhow::Result<Vec<String>> {
    let Some(text) = text else { return Ok(Vec::new()) };
    if text.trim_start().starts_with('[') {
        return serde_json::from_str(text)
            .with_context(|| format!("{text} is no JSON list of texts, such as [\"/bin/app\"]"));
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
    let image = archive.give(import).await?.image.unwrap_or_default();
    output::line(image.id)?;
    Ok(ExitCode::SUCCESS)
}
