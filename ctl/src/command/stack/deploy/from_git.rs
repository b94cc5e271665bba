//! Translates the options of `ctl stack deploy` for a Git source. Each one applies or is refused.

use std::process::ExitCode;

use anyhow::{Context, bail};
use shoal_proto::api::consequence::Consent;
use shoal_proto::v1::VolumeReplicas;

use super::{Deploy, ResolvePolicy};
use crate::client::Client;
use crate::command::stack::git::{self, DeploySource, ProgressArgs, RolloutSettings};

impl Deploy {
    pub(crate) async fn run_from_git(
        self,
        client: &mut Client,
        source: &DeploySource,
    ) -> anyhow::Result<ExitCode> {
        let Self {
            files,
            name,
            prune,
            with_registry_auth,
            resolve_image,
            build,
            no_build,
            relocate_paths,
            remove_mirrors,
            accept,
            choices,
            volume_replicas,
            expected_revision,
            // Every sync rolls back on failure.
            rollback_on_failure: _,
            wait,
        } = self;

        let option = source.option().unwrap_or("--git");
        let builds = "a sync builds the images that changed; set pull_policy in the compose file";
        let approval = "a commit with this effect waits for \"ctl stack source approve\"";
        let unsupported = [
            (with_registry_auth, "--with-registry-auth", "run \"ctl login --cluster REGISTRY\""),
            (
                resolve_image.is_some_and(|policy| policy != ResolvePolicy::Auto),
                "--resolve-image",
                "store the choice with --var SHOAL_RESOLVE_IMAGE=WHEN",
            ),
            (build, "--build", builds),
            (no_build, "--no-build", builds),
            (relocate_paths, "--relocate-paths", "a repository has no paths on this machine"),
            (remove_mirrors, "--remove-mirrors", approval),
            (accept.consent() != Consent::default(), "--accept", approval),
            (
                volume_replicas.choice() != VolumeReplicas::Unspecified,
                "--volume-replicas",
                "set x-shoal-replicas on the volume in the compose file",
            ),
            (
                expected_revision.is_some(),
                "--expected-revision",
                "use --require-approval to review the changes first",
            ),
        ];
        if let Some((_, flag, advice)) = unsupported.iter().find(|(is_given, ..)| *is_given) {
            bail!("{flag} cannot be combined with {option}: {advice}");
        }

        let files = files.in_repository()?;
        let stack = name.with_context(|| {
            let value = if option == "--git" { "URL" } else { "STACK" };
            format!("{option} needs a stack name: ctl stack deploy {option} {value} NAME")
        })?;
        let rollout =
            RolloutSettings { prune, timeout: wait.given_timeout(), monitor: wait.monitor };
        let progress = ProgressArgs { detach: wait.is_detached(), quiet: wait.quiet };
        git::deploy(client, &stack, source, files, rollout, choices.for_sync(), progress).await
    }
}
