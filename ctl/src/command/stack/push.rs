//! `ctl stack push`.

use std::process::ExitCode;

use clap::Args;
use shoal_compose::{ServiceBuild, Stack};
use shoal_deploy::build::chosen;
use shoal_proto::spec::image_name::{DOCKER_HUB, split_registry};

use super::files::{Files, Loaded};
use crate::client::Client;
use crate::command::image::push::push;
use crate::ui::output;

/// Send the images that services are built to to their registries.
///
/// No node needs that to run them: nodes have them from each other.
#[derive(Debug, Args)]
pub(crate) struct Push {
    #[command(flatten)]
    files: Files,
    /// Name of the stack [default: as for deploy]
    #[arg(short, long, value_name = "NAME")]
    project_name: Option<String>,
    /// Those of these services, and what they are made of [default: all]
    services: Vec<String>,
    /// Also those of the services that they depend on
    #[arg(long)]
    include_deps: bool,
    /// Go on when one can't be sent
    #[arg(long)]
    ignore_push_failures: bool,
    /// Print nothing but what is wrong
    #[arg(short, long)]
    quiet: bool,
}

impl Push {
    pub(super) fn load(&self) -> anyhow::Result<Loaded> {
        let loaded = self.files.stack(self.project_name.as_deref())?;
        chosen(&loaded.stack, &self.services, self.include_deps)?;
        Ok(loaded)
    }

    pub(super) async fn run(self, client: &mut Client, stack: &Stack) -> anyhow::Result<ExitCode> {
        let builds = chosen(stack, &self.services, self.include_deps)?;
        send(client, &builds, self.ignore_push_failures, self.quiet).await
    }
}

/// Sends each image once.
pub(super) async fn send(
    client: &mut Client,
    builds: &[&ServiceBuild],
    go_on: bool,
    is_quiet: bool,
) -> anyhow::Result<ExitCode> {
    let mut sent: Vec<&str> = Vec::new();
    for build in builds {
        for tag in &build.spec.tags {
            if sent.contains(&tag.as_str()) {
                continue;
            }
            sent.push(tag);
            if has_no_place(tag) {
                let hint = "image: registry.lan:5000/team/app would";
                output::note(format!(
                    "{}: {tag} names no registry, and is not sent; {hint}",
                    build.name
                ));
                continue;
            }
            match push(client, tag, is_quiet).await {
                Ok(digest) if !is_quiet => output::note(format!("Pushed {tag}: {digest}")),
                Err(error) if go_on => output::complain(&error),
                pushed => drop(pushed?),
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Names without a host and a team are Docker's own images.
fn has_no_place(tag: &str) -> bool {
    matches!(split_registry(tag), (DOCKER_HUB, rest) if !rest.contains('/'))
}
