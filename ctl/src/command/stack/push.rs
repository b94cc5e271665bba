//! Implements `ctl stack push`.

use std::process::ExitCode;

use clap::Args;
use shoal_compose::ServiceBuild;
use shoal_deploy::Event;
use shoal_deploy::build::select_builds;
use shoal_deploy::build::stack_builds::{BuiltTags, tag_for_stack};
use shoal_proto::spec::image_name::{DOCKER_HUB, split_registry};

use super::build::target_stack;
use super::files::{Files, LoadedStack};
use crate::client::Client;
use crate::command::image::push::push;
use crate::ui::output;

/// Push built service images to their registries.
///
/// Pushing is not required for deployment, because nodes fetch images from each other.
#[derive(Debug, Args)]
pub(crate) struct Push {
    #[command(flatten)]
    files: Files,
    /// Stack name [default: same as for deploy]
    #[arg(short, long, value_name = "NAME")]
    project_name: Option<String>,
    /// Services to push, along with their base images [default: all]
    services: Vec<String>,
    /// Also push the images of the services' dependencies
    #[arg(long)]
    include_deps: bool,
    /// Continue if an image cannot be pushed
    #[arg(long)]
    ignore_push_failures: bool,
    /// Print only errors
    #[arg(short, long)]
    quiet: bool,
}

impl Push {
    pub(super) fn load(&self) -> anyhow::Result<LoadedStack> {
        let loaded = self.files.stack(self.project_name.as_deref())?;
        select_builds(&loaded.stack, &self.services, self.include_deps)?;
        Ok(loaded)
    }

    pub(super) async fn run(
        self,
        client: &mut Client,
        LoadedStack { source, stack }: &LoadedStack,
    ) -> anyhow::Result<ExitCode> {
        let builds = select_builds(stack, &self.services, self.include_deps)?;
        let name = target_stack(client, self.project_name.as_deref(), source, stack).await?;
        push_all(client, &name, &builds, self.ignore_push_failures, self.quiet).await
    }
}

/// Pushes each distinct tag of `builds` once, as `stack` has built it.
pub(super) async fn push_all(
    client: &mut Client,
    stack: &str,
    builds: &[&ServiceBuild],
    ignore_failures: bool,
    is_quiet: bool,
) -> anyhow::Result<ExitCode> {
    let built = BuiltTags::fetch(client).await?;
    let mut sent: Vec<&str> = Vec::new();
    for build in builds {
        for tag in &build.spec.tags {
            if sent.contains(&tag.as_str()) {
                continue;
            }
            sent.push(tag);

            if is_official_image(tag) {
                let hint = "use a name such as image: registry.lan:5000/team/app";
                output::note(format!(
                    "{}: skipping {tag} because it names no registry; {hint}",
                    build.name
                ));
                continue;
            }

            if let Some(builds) = built.get(tag).filter(|builds| builds.holder != stack) {
                match builds.digests.get(stack) {
                    Some(own) => tag_for_stack(client, stack, tag, own).await?,
                    None => {
                        let builder = builds.holder.clone();
                        output::note(Event::OtherStacksBuild { image: tag.clone(), builder });
                    }
                }
            }

            match push(client, tag, is_quiet).await {
                Ok(_) if is_quiet => {}
                Ok(digest) => output::note(format!("Pushed {tag}: {digest}")),
                Err(error) if ignore_failures => output::print_error(&error),
                Err(error) => return Err(error),
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns whether `tag` has no registry or namespace, and so refers to Docker's official images.
fn is_official_image(tag: &str) -> bool {
    matches!(split_registry(tag), (DOCKER_HUB, rest) if !rest.contains('/'))
}
