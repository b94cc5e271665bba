//! Implements `ctl image pull`.

use std::process::ExitCode;

use anyhow::bail;
use clap::Args;
use shoal_proto::spec::image_name;
use shoal_proto::v1::pull_image_progress::Progress;
use shoal_proto::v1::{Platform, PullImageRequest};
use tokio_stream::StreamExt;

use super::progress::LayerDisplay;
use crate::cli::platform::platform;
use crate::client::Client;
use crate::host::credentials;
use crate::ui::output;

/// Download an image from a registry to this node.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  ctl image pull localhost:5000/app:1.2\n  ctl image pull localhost:5000/app@sha256:…"
)]
pub(crate) struct Pull {
    /// Image reference ([HOST[:PORT]/]NAME[:TAG][@DIGEST])
    image: String,
    /// Only print the full image name
    #[arg(short, long)]
    quiet: bool,
    /// Platform to pull (e.g. "linux/arm64") [default: the node's platform]
    #[arg(long, value_parser = platform)]
    platform: Option<Platform>,
    /// Ignored; accepted for Docker compatibility
    #[arg(long, hide = true)]
    disable_content_trust: bool,
}

pub(in crate::command) async fn run(client: &mut Client, args: Pull) -> anyhow::Result<ExitCode> {
    let registry_auth = credentials::for_image(&args.image);
    let request = PullImageRequest {
        reference: args.image.clone(),
        platform: args.platform.clone(),
        registry_auth,
        reader: None,
    };
    let mut steps = client.images.pull_image(request).await?.into_inner();
    let mut layers = LayerDisplay::new(args.quiet);
    while let Some(step) = steps.next().await.transpose()? {
        match step.progress {
            Some(Progress::ResolvedDigest(digest)) if !args.quiet => {
                output::note(format!("Digest: {digest}"));
            }
            Some(Progress::Layer(layer)) => layers.show(&layer),
            Some(Progress::Done(_)) => {
                output::line(image_name::fully_qualified(&args.image))?;
                return Ok(ExitCode::SUCCESS);
            }
            _ => {}
        }
    }
    bail!("the agent closed the pull stream without a result")
}
