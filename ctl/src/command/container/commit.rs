//! Implements `ctl commit`, which creates an image from a container.

use std::process::ExitCode;

use clap::{ArgAction, Args};
use shoal_proto::v1::CommitContainerRequest;

use crate::client::Client;
use crate::ui::output;

/// Create a new image from a container's changes and configuration. Data in volumes is not
/// included.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  ctl commit web web:patched\n  ctl commit -c 'CMD [\"/bin/app\"]' -c 'ENV A=b' -m 'with tools' web web:2"
)]
pub(crate) struct Commit {
    /// Container name or ID
    container: String,
    /// Image name (NAME[:TAG]); the image is untagged if omitted
    #[arg(default_value = "", hide_default_value = true)]
    image: String,
    /// Apply a Dockerfile instruction to the image (CMD, ENTRYPOINT, ENV, EXPOSE, HEALTHCHECK,
    /// LABEL, ONBUILD, STOPSIGNAL, USER, VOLUME, WORKDIR)
    #[arg(short, long, value_name = "INSTRUCTION")]
    change: Vec<String>,
    /// Author of the image
    #[arg(short, long, default_value = "", hide_default_value = true)]
    author: String,
    /// Commit message
    #[arg(short, long, default_value = "", hide_default_value = true)]
    message: String,
    /// Pause the container during the commit
    #[arg(short, long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_value_t = true, default_missing_value = "true")]
    pause: bool,
}

pub(super) async fn run(client: &mut Client, args: Commit) -> anyhow::Result<ExitCode> {
    let request = CommitContainerRequest {
        container: args.container,
        reference: args.image,
        author: args.author,
        comment: args.message,
        changes: args.change,
        no_pause: !args.pause,
        config: String::new(),
    };
    output::line(client.containers.commit_container(request).await?.into_inner().id)?;
    Ok(ExitCode::SUCCESS)
}
