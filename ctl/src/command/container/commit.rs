//! `ctl commit`.

use std::process::ExitCode;

use clap::{ArgAction, Args};
use shoal_proto::v1::CommitContainerRequest;

use crate::client::Client;
use crate::ui::output;

/// Make an image of a container: of its image, of what was written since, and of how it was run. What is in
/// volumes stays out.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  ctl commit web web:patched\n  ctl commit -c 'CMD [\"/bin/app\"]' -c 'ENV A=b' -m 'with tools' web web:2"
)]
pub(crate) struct Commit {
    /// The container
    container: String,
    /// Name of the image: NAME[:TAG]; without one it has its id alone
    #[arg(default_value = "", hide_default_value = true)]
    image: String,
    /// Instruction of a Dockerfile that changes how the image is run: CMD, ENTRYPOINT, ENV, EXPOSE, HEALTHCHECK,
    /// LABEL, ONBUILD, STOPSIGNAL, USER, VOLUME, WORKDIR
    #[arg(short, long, value_name = "INSTRUCTION")]
    change: Vec<String>,
    /// Who has made it
    #[arg(short, long, default_value = "", hide_default_value = true)]
    author: String,
    /// What the image's history says
    #[arg(short, long, default_value = "", hide_default_value = true)]
    message: String,
    /// Whether the container's processes stand still meanwhile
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
        running: !args.pause,
    };
    output::line(client.containers.commit_container(request).await?.into_inner().id)?;
    Ok(ExitCode::SUCCESS)
}
