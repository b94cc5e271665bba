//! Implements `ctl image push`.

use std::process::ExitCode;

use anyhow::bail;
use clap::Args;
use shoal_docker::filter::image::repository_tags;
use shoal_proto::spec::image_name;
use shoal_proto::v1::push_image_progress::Progress;
use shoal_proto::v1::{ListImagesRequest, PushImageRequest};
use tokio_stream::StreamExt;

use super::progress::LayerDisplay;
use crate::client::Client;
use crate::host::credentials;
use crate::ui::output;

/// Upload an image to a registry. Layers that the registry already has are skipped.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  ctl image push localhost:5000/app:1.2\n  ctl image push --all-tags localhost:5000/app"
)]
pub(crate) struct Push {
    /// Image reference ([HOST[:PORT]/]NAME[:TAG])
    image: String,
    /// Push all local tags of the repository
    #[arg(short, long)]
    all_tags: bool,
    /// Only print the image name
    #[arg(short, long)]
    quiet: bool,
    /// Ignored; accepted for Docker compatibility
    #[arg(long, hide = true)]
    disable_content_trust: bool,
}

pub(in crate::command) async fn run(client: &mut Client, args: Push) -> anyhow::Result<ExitCode> {
    let names = match args.all_tags {
        true => tags(client, &args.image).await?,
        false => vec![args.image.clone()],
    };
    for name in names {
        let digest = push(client, &name, args.quiet).await?;
        if !args.quiet {
            output::note(format!("Digest: {digest}"));
        }
        output::line(name)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the sorted local tags of `repository`.
async fn tags(client: &mut Client, repository: &str) -> anyhow::Result<Vec<String>> {
    if image_name::with_default_tag(repository) == repository {
        bail!("cannot use --all-tags with {repository}: specify a name without a tag");
    }
    let images = client.images.list_images(ListImagesRequest::default()).await?.into_inner().images;
    let tags = repository_tags(&images, repository);
    match tags.is_empty() {
        true => bail!("there is no image {repository} on this node, under any tag"),
        false => Ok(tags),
    }
}

/// Pushes an image and returns its digest in the registry.
pub(in crate::command) async fn push(
    client: &mut Client,
    name: &str,
    is_quiet: bool,
) -> anyhow::Result<String> {
    push_as(client, name, false, is_quiet).await
}

/// Pushes an image like [`push`]. With `by_digest`, its tag is not created in the registry.
pub(in crate::command) async fn push_as(
    client: &mut Client,
    name: &str,
    by_digest: bool,
    is_quiet: bool,
) -> anyhow::Result<String> {
    let request = PushImageRequest {
        reference: name.to_owned(),
        registry_auth: credentials::for_image(name),
        by_digest,
        reader: None,
    };
    let mut steps = client.images.push_image(request).await?.into_inner();
    let mut layers = LayerDisplay::new(is_quiet);
    while let Some(step) = steps.next().await.transpose()? {
        match step.progress {
            Some(Progress::Layer(layer)) => layers.show(&layer),
            Some(Progress::Done(digest)) => return Ok(digest),
            None => {}
        }
    }
    bail!("the agent closed the push stream without a result")
}
