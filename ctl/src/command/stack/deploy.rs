//! Implements `ctl stack deploy`.

use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::bail;
use clap::{Args, ValueEnum};
use shoal_compose::Stack;
use shoal_deploy::build::BuildPolicy;
use shoal_deploy::{DeployOptions, awaited_services, deploy, pin_images, read_files};
use shoal_proto::units::duration;
use shoal_proto::v1::{AwaitedService, RemoveServiceRequest, RenamedService};

use super::build::before_deploy;
use super::files::{Files, LoadedStack};
use super::project_source::report;
use super::variables::is_on;
use crate::cli::volume_replicas::VolumeReplicasFlag;
use crate::client::Client;
use crate::ui::confirm::confirm;
use crate::ui::output;
use crate::ui::rollout_progress::{WaitOptions, awaited, wait_for_rollout};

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
    after_help = "Examples:\n  ctl stack deploy -f app.yml\n  ctl stack deploy -f app.yml shop\n  cat app.yml | ctl stack deploy -f - shop"
)]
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

    /// When to query the registry to pin images to a digest
    #[arg(long, value_enum, value_name = "WHEN", default_value = "always")]
    resolve_image: ResolvePolicy,

    /// Build all images regardless of pull_policy [default: build changed images]
    #[arg(long, overrides_with = "no_build")]
    build: bool,

    /// Do not build images; use local or registry images
    #[arg(long, overrides_with = "build")]
    no_build: bool,

    /// Use this node's project paths even if services have written to them on another node; no data
    /// is copied
    #[arg(long)]
    relocate_paths: bool,

    #[command(flatten)]
    volume_replicas: VolumeReplicasFlag,

    /// Exit immediately instead of waiting for the services to converge
    #[arg(short, long)]
    detach: bool,

    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,

    /// Maximum time to wait; 0 waits indefinitely
    #[arg(long, default_value = "5m", value_parser = duration::parse)]
    timeout: Duration,

    /// Time that all tasks must stay running for the deploy to succeed
    #[arg(long, default_value = "1s", value_parser = duration::parse)]
    monitor: Duration,
}

/// When to resolve an image tag to a digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ResolvePolicy {
    /// On every deploy; a new digest for the same tag updates the service.
    Always,
    /// Only when the image name has changed.
    Changed,
    /// Never; each node resolves the tag itself.
    Never,
}

impl From<ResolvePolicy> for pin_images::ResolvePolicy {
    fn from(value: ResolvePolicy) -> Self {
        match value {
            ResolvePolicy::Always => Self::Always,
            ResolvePolicy::Changed => Self::Changed,
            ResolvePolicy::Never => Self::Never,
        }
    }
}

impl Deploy {
    /// Loads the compose files and the files they reference. Warnings go to stderr.
    pub(crate) fn load(&self) -> anyhow::Result<LoadedStack> {
        if let Some(name) = self.name.as_ref().filter(|_| self.files.is_default())
            && [".yml", ".yaml"].iter().any(|end| name.ends_with(end))
        {
            bail!("invalid stack name {name}; did you mean -f {name}?");
        }
        let mut loaded = self.files.stack(self.name.as_deref())?;
        read_files(&loaded.source, &mut loaded.stack)?;
        Ok(loaded)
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

pub(super) async fn run(
    client: &mut Client,
    args: &Deploy,
    LoadedStack { source, mut stack }: LoadedStack,
) -> anyhow::Result<ExitCode> {
    let orphan_policy = args.orphan_policy(&stack)?;
    if let Some(code) = before_deploy(client, &source, &mut stack, args.when_to_build()).await? {
        return Ok(code);
    }
    let options = DeployOptions {
        resolve: args.resolve_image.into(),
        prune: orphan_policy == OrphanPolicy::Remove,
        relocate_paths: args.relocate_paths,
        volume_replicas: args.volume_replicas.choice(),
        send_credentials: args.with_registry_auth,
    };
    let deployed =
        deploy(client, &source, &mut stack, options, &output::note).await.map_err(report)?;
    output::warnings(&deployed.warnings);
    for (verb, services) in [
        ("Creating", &deployed.created),
        ("Updating", &deployed.updated),
        ("Removing", &deployed.removed),
    ] {
        for service in services {
            output::line(format!("{verb} service {service}"))?;
        }
    }
    for RenamedService { from, to } in &deployed.renamed {
        output::line(format!("Renaming service {from} to {to}"))?;
    }
    if orphan_policy == OrphanPolicy::Prompt {
        prompt_remove_orphans(client, &deployed.orphaned_services).await?;
    }
    if args.detach {
        return Ok(ExitCode::SUCCESS);
    }
    let since = deployed.stack.as_ref().and_then(|stack| stack.meta.as_ref()?.updated_at);
    let deployed = awaited_services(&stack, &deployed);
    let timeout = (!args.timeout.is_zero()).then_some(args.timeout);
    let wait_options = WaitOptions { timeout, monitor: args.monitor, quiet: args.quiet };
    // A paused update fails the deploy even if it started earlier, because the service does not
    // match the file.
    let awaited = |service| AwaitedService { paused: false, ..awaited(service, since) };
    wait_for_rollout(client, deployed.map(awaited).collect(), wait_options).await
}

/// Prompts to remove orphaned services, or only warns if stdin is not a terminal.
async fn prompt_remove_orphans(client: &mut Client, orphans: &[String]) -> anyhow::Result<()> {
    if orphans.is_empty() {
        return Ok(());
    }
    let names = orphans.join(", ");
    if !std::io::stdin().is_terminal() {
        output::note(format!(
            "warning: services in this stack but not in the compose file: {names}; use --prune \
             to remove them"
        ));
        return Ok(());
    }
    output::note(format!("Services in this stack but not in the compose file: {names}."));
    if confirm("them")? {
        for service in orphans {
            let request = RemoveServiceRequest { service: service.clone() };
            client.control.remove_service(request).await?;
            output::line(format!("Removing service {service}"))?;
        }
    }
    Ok(())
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
