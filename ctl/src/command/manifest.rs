//! Implements `ctl manifest`, which joins separately built images into a multi-platform image.

use std::process::ExitCode;

use clap::Subcommand;
use shoal_proto::v1::CreateImageIndexRequest;

use super::image::push::push;
use crate::client::Client;
use crate::host::credentials;
use crate::ui::output;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create or replace a local multi-platform image from one image per platform
    #[command(
        after_help = "Examples:\n  ctl manifest create team/app:1 team/app:1-amd64 team/app:1-arm64\n  ctl manifest push team/app:1"
    )]
    Create {
        /// Name of the multi-platform image ([HOST[:PORT]/]NAME[:TAG])
        name: String,
        /// Images to include; they are pulled unless they were built on this node
        #[arg(required = true)]
        images: Vec<String>,
    },
    /// Upload a multi-platform image to its registry and print its digest
    Push {
        /// Name of the multi-platform image
        name: String,
    },
}

pub(super) async fn run(client: &mut Client, command: Command) -> anyhow::Result<ExitCode> {
    let digest = match command {
        Command::Create { name, images } => {
            let registry_auths =
                images.iter().filter_map(|image| credentials::for_image(image)).collect();
            let request =
                CreateImageIndexRequest { reference: name, images, registry_auths, reader: None };
            client.images.create_image_index(request).await?.into_inner().digest
        }
        Command::Push { name } => push(client, &name, false).await?,
    };
    output::line(digest)?;
    Ok(ExitCode::SUCCESS)
}
