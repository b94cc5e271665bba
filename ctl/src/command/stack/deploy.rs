//! Implements `ctl stack deploy`.

mod assigned_ports;
mod from_git;
mod submit;

use std::ops::ControlFlow;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::bail;
use clap::{Args, ValueEnum};
use shoal_compose::Stack;
use shoal_deploy::build::{BuildPolicy, check_permissions};
use shoal_deploy::{DeployOptions, DeployState, pin_images, read_files};
use shoal_proto::v1::DeployStackResponse;

use self::submit::Submission;
use super::build::{Tagging, before_deploy};
use super::choices::ConflictChoices;
use super::files::{Files, LoadedStack};
use super::project_source::report;
use super::rollout::{WaitArgs, is_unchanged, print_changes};
use super::saved_tags::SavedTags;
use super::variables::is_on;
use crate::cli::accept::AcceptFlag;
use crate::cli::volume_replicas::VolumeReplicasFlag;
use crate::client::Client;
use crate::command::ingress::report_routes;
use crate::command::volume::records;
use crate::ui::output;

/// How long a build may take before the state that was read during it is read again.
const MAX_STATE_AGE: Duration = Duration::from_secs(30);

/// Deploy or update a stack from a compose file and wait for it to converge.
///
/// Creates new services, applies rolling updates to changed services, and removes services that
/// were deleted from the file. Redeploying an unchanged file updates only services whose image tags
/// now point to a different digest, or whose bind mount sources were replaced on the host.
///
/// Services in the stack that came from a different file are kept unless you pass --prune or
/// confirm their removal. Services with inactive profiles are always kept.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  ctl stack deploy -f app.yml\n  ctl stack deploy -f app.yml shop\n  cat app.yml | ctl stack deploy -f - shop\n  ctl stack deploy --git https://git.example.com/acme/shop.git#main:deploy shop\n  ctl stack deploy --like shop --ref develop staging\n  ctl stack deploy --follow staging --require-approval shop"
)]
#[group(skip)]
pub(crate) struct Deploy {
    #[command(flatten)]
    files: Files,

    /// Stack name [default: COMPOSE_PROJECT_NAME, then name: in the compose file, then the
    /// directory name]
    name: Option<String>,

    /// Remove all of the stack's services that are not in the compose file [default:
    /// COMPOSE_REMOVE_ORPHANS]
    #[arg(
        long,
        visible_alias = "remove-orphans",
        num_args = 0..=1,
        default_missing_value = "true",
        require_equals = true,
        value_name = "true|false"
    )]
    prune: Option<bool>,

    /// Send your registry credentials to the managers, which store them encrypted for the services'
    /// nodes
    #[arg(long)]
    with_registry_auth: bool,

    /// When to query the registry to pin images to a digest [default: SHOAL_RESOLVE_IMAGE, or else
    /// auto]
    #[arg(long, value_enum, value_name = "WHEN")]
    resolve_image: Option<ResolvePolicy>,

    /// Build all images regardless of pull_policy [default: build changed images]
    #[arg(long, overrides_with = "no_build")]
    build: bool,

    /// Do not build images; use local or registry images
    #[arg(long, overrides_with = "build")]
    no_build: bool,

    /// Use this machine's project paths even if services have their data elsewhere; that data is
    /// left behind
    #[arg(long)]
    relocate_paths: bool,

    /// Remove the mirrors of volumes that no longer have x-shoal-mirror, without asking
    #[arg(long)]
    remove_mirrors: bool,

    #[command(flatten)]
    pub(super) accept: AcceptFlag,

    #[command(flatten)]
    choices: ConflictChoices,

    #[command(flatten)]
    volume_replicas: VolumeReplicasFlag,

    /// Fail unless the stack is at this revision; 0 requires a new stack
    #[arg(long, value_name = "N")]
    expected_revision: Option<u64>,

    /// Undo the deploy if it fails to converge or the timeout expires, even if ctl has exited
    #[arg(long)]
    rollback_on_failure: bool,

    #[command(flatten)]
    wait: WaitArgs,
}

/// Inputs of a deploy or a plan, other than the stack.
pub(super) struct Prepared {
    pub(super) state: DeployState,
    pub(super) options: DeployOptions,
    /// The images that the built tags had before the build.
    previous_tags: SavedTags,
}

/// When to resolve an image tag to a digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ResolvePolicy {
    /// On every deploy, but a service keeps its image if it has data in a VOLUME of that image,
    /// "pull_policy: missing" or x-shoal-image-update.
    Auto,
    /// On every deploy; a new digest for the same tag updates the service.
    Always,
    /// Only when the image name has changed, or with "pull_policy: always".
    Changed,
    /// Never; each node resolves the tag itself.
    Never,
}

impl From<ResolvePolicy> for pin_images::ResolvePolicy {
    fn from(value: ResolvePolicy) -> Self {
        match value {
            ResolvePolicy::Auto => Self::Auto,
            ResolvePolicy::Always => Self::Always,
            ResolvePolicy::Changed => Self::Changed,
            ResolvePolicy::Never => Self::Never,
        }
    }
}

impl Deploy {
    /// Loads the compose files and the files they reference. Prints warnings only on failure, which
    /// they may explain.
    pub(crate) fn load(&self) -> anyhow::Result<LoadedStack> {
        if let Some(name) = &self.name
            && self.files.is_default()
            && [".yml", ".yaml"].iter().any(|end| name.ends_with(end))
        {
            bail!("invalid stack name {name}; did you mean -f {name}?");
        }

        let mut loaded = self.files.stack_without_warnings(self.name.as_deref())?;
        // An export's files are read in `prepare`, because omitted files come from the cluster.
        if loaded.source.exported.is_none()
            && let Err(error) = read_files(&loaded.source, &mut loaded.stack)
        {
            loaded.source.warn(&loaded.stack.warnings);
            return Err(error.into());
        }
        Ok(loaded)
    }

    /// Builds the images and reads the cluster's state. Breaks with an exit code if interrupted.
    pub(super) async fn prepare(
        &self,
        client: &mut Client,
        LoadedStack { source, stack }: &mut LoadedStack,
        tagging: Tagging,
    ) -> anyhow::Result<ControlFlow<ExitCode, Prepared>> {
        let options = self.options(stack)?;
        stack.spec.source = source.source_id(client.is_remote)?;
        super::exported::complete_from_cluster(client, source, stack).await?;

        if tagging == Tagging::Tagged {
            let policy = self.when_to_build();
            check_permissions(client, &*source, stack, policy, &options).await.map_err(report)?;
        }

        // Read the cluster's state during the build.
        let name = stack.spec.name.clone();
        let started = Instant::now();
        let fetch = DeployState::fetch(client.clone(), name.clone());
        let build = async {
            let built = before_deploy(client, source, stack, self.when_to_build(), tagging).await;
            (built, started.elapsed())
        };
        let (mut state, (built, build_time)) = tokio::join!(fetch, build);

        let previous_tags = match built? {
            ControlFlow::Continue(previous_tags) => previous_tags,
            ControlFlow::Break(code) => return Ok(ControlFlow::Break(code)),
        };
        if build_time > MAX_STATE_AGE {
            state = DeployState::fetch(client.clone(), name).await;
        }
        Ok(ControlFlow::Continue(Prepared { state: state?, options, previous_tags }))
    }

    fn options(&self, stack: &Stack) -> anyhow::Result<DeployOptions> {
        Ok(DeployOptions {
            cutover: None,
            rollout: Some(self.wait.rollout_options(self.rollback_on_failure)),
            secrets: self.choices.secrets(),
            resolve: self.resolve_policy(stack)?,
            prune: self.orphan_policy(stack)? == OrphanPolicy::Remove,
            relocate_paths: self.relocate_paths,
            remove_mirrors: self.remove_mirrors,
            keep_stopped: false,
            kept: Default::default(),
            files: self.choices.files(),
            volume_replicas: self.volume_replicas.choice(),
            send_credentials: self.with_registry_auth,
            is_upload: false,
            reveal: false,
            expected_revision: self.expected_revision,
        })
    }

    fn resolve_policy(&self, stack: &Stack) -> anyhow::Result<pin_images::ResolvePolicy> {
        match self.resolve_image {
            Some(policy) => Ok(policy.into()),
            None => Ok(pin_images::ResolvePolicy::of(stack)?),
        }
    }

    fn orphan_policy(&self, stack: &Stack) -> anyhow::Result<OrphanPolicy> {
        let is_on = |name| is_on(name, stack.variable(name));
        let are_removed = match self.prune {
            Some(prune) => prune,
            None => is_on("COMPOSE_REMOVE_ORPHANS")?,
        };

        match (are_removed, is_on("COMPOSE_IGNORE_ORPHANS")?) {
            (true, true) => bail!(
                "COMPOSE_IGNORE_ORPHANS cannot be combined with --prune or \
                 COMPOSE_REMOVE_ORPHANS; set only one of them"
            ),
            (true, false) => Ok(OrphanPolicy::Remove),
            (false, true) => Ok(OrphanPolicy::Ignore),
            (false, false) => Ok(OrphanPolicy::Prompt),
        }
    }

    fn when_to_build(&self) -> BuildPolicy {
        match (self.build, self.no_build) {
            (true, _) => BuildPolicy::Always,
            (_, true) => BuildPolicy::Never,
            _ => BuildPolicy::Changed,
        }
    }
}

/// How to handle orphans: services in the stack that are not in the file and may come from another
/// file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OrphanPolicy {
    Remove,
    Ignore,
    /// Prompt if stdin is a terminal; otherwise warn.
    Prompt,
}

/// Builds the images, submits the stack to the managers, and waits for its rollout.
pub(super) async fn run(
    client: &mut Client,
    args: &Deploy,
    mut loaded: LoadedStack,
) -> anyhow::Result<ExitCode> {
    let warnings = shoal_deploy::new_warnings(client, &loaded.stack).await;
    loaded.source.warn(&warnings);

    let prepared = match args.prepare(client, &mut loaded, Tagging::Tagged).await? {
        ControlFlow::Continue(prepared) => prepared,
        ControlFlow::Break(code) => return Ok(code),
    };

    let reports_orphans = args.orphan_policy(&loaded.stack)? == OrphanPolicy::Prompt;
    let mut submission = Submission::new(client, &loaded, prepared, args.accept.consent());
    if reports_orphans {
        submission.ask_about_orphans().await?;
    }
    let deployed = submission.send().await?;

    print_changes(&deployed)?;
    if reports_orphans {
        warn_of_orphans(&deployed.orphaned_services);
    }

    let code = args.wait.wait(client, &deployed).await?;
    if code != ExitCode::SUCCESS {
        return Ok(code);
    }

    if !args.wait.is_detached() {
        report_mirrors(client, &loaded.stack, &deployed.warnings).await;
    }
    if !is_unchanged(&deployed) {
        assigned_ports::print(client, &loaded.stack.spec).await?;
    }
    report_urls(client, &loaded.stack, &deployed).await?;
    Ok(ExitCode::SUCCESS)
}

/// Prints the stack's URLs, and the problems of their routes.
async fn report_urls(
    client: &mut Client,
    stack: &Stack,
    deployed: &DeployStackResponse,
) -> anyhow::Result<()> {
    deployed.urls.iter().try_for_each(output::line)?;

    // Skip the route check after an unchanged deploy, to save a round trip.
    if !is_unchanged(deployed) && !deployed.urls.is_empty() {
        report_routes(client, stack.spec.name.clone()).await;
    }
    Ok(())
}

/// Prints the protection of the stack's mirrored volumes, which is known only once they have a node.
/// Skips the lines that were already `printed` as warnings.
async fn report_mirrors(client: &Client, stack: &Stack, printed: &[String]) {
    let declared = || stack.spec.volumes.iter().filter(|volume| volume.mirror_bytes > 0);
    if declared().next().is_none() {
        return;
    }

    for record in records::mirrored(client.clone()).await {
        let line =
            format!("volume {} is {}", record.name, record.mirror_status.unwrap_or_default());
        if declared().any(|volume| volume.name == record.source) && !printed.contains(&line) {
            output::note(line);
        }
    }
}

fn warn_of_orphans(orphans: &[String]) {
    if !orphans.is_empty() {
        output::note(format!(
            "warning: services in this stack but not in the compose file: {}; use --prune to \
             remove them",
            orphans.join(", ")
        ));
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use shoal_proto::v1::StackSpec;

    use super::{LoadedStack, read_files};

    /// Loads a stack with one config that is read from `path`.
    fn config(dir: &std::path::Path, path: &str) -> Result<StackSpec, String> {
        let service = "services: {web: {image: nginx, configs: [data]}}";
        let text = format!("{service}\nconfigs:\n  data: {{file: {path}}}\n");
        let LoadedStack { source, mut stack } = LoadedStack::from_text(dir, "app.yml", &text);
        read_files(&source, &mut stack).map_err(|error| error.to_string())?;
        Ok(stack.spec)
    }

    #[test]
    fn unusable_config_file_is_reported_with_location() {
        let dir = tempfile::tempdir().unwrap();
        let directory = dir.path();
        fs::write(directory.join("some"), "a\n").unwrap();
        fs::write(directory.join("most"), vec![0_u8; 1_024_000]).unwrap();
        fs::write(directory.join("more"), vec![0_u8; 1_024_001]).unwrap();
        let some = config(directory, "./some").unwrap();
        let at_limit = config(directory, "most").unwrap();
        fs::write(directory.join("empty"), "").unwrap();
        assert!(config(directory, "empty").is_ok());
        let errors = ["./none", ".", "more"].map(|path| config(directory, path).unwrap_err());
        assert_eq!(some.payloads[0].data, b"a\n");
        assert_eq!(at_limit.payloads[0].data.len(), 1_024_000);
        for (error, rule) in errors.iter().zip(["cannot read", "is a directory", "is too large"]) {
            assert!(error.contains("app.yml:3:16: configs.data.file: "), "{error}");
            assert!(error.contains(rule), "{error}");
        }
    }
}
