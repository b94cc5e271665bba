//! `ctl stack deploy`.

use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::bail;
use clap::{Args, ValueEnum};
use shoal_compose::Stack;
use shoal_deploy::build::When;
use shoal_deploy::{DeployOptions, awaited_services, deploy, pin, read_files};
use shoal_proto::units::duration;
use shoal_proto::v1::{AwaitedService, RemoveServiceRequest, RenamedService};

use super::build::before_deploy;
use super::files::{Files, Loaded};
use super::source::report;
use super::variables::is_on;
use crate::client::Client;
use crate::ui::confirm::confirm;
use crate::ui::output;
use crate::ui::rollout_progress::{Patience, awaited, follow};

/// Make a stack what a compose file says, and wait until it runs.
///
/// Services that are new are created, those that changed are updated one task at a time, those
/// that the file no longer has are removed. Deploying the same file again changes only services whose
/// images' tags mean something else by now. Services of
/// the stack that did not come from this very file stay, unless --prune or an answer says otherwise. Those whose
/// profile is not asked for stay in any case.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  ctl stack deploy -f app.yml\n  ctl stack deploy -f app.yml shop\n  cat app.yml | ctl stack deploy -f - shop"
)]
pub(crate) struct Deploy {
    #[command(flatten)]
    files: Files,

    /// Name of the stack [default: COMPOSE_PROJECT_NAME, else the files' name:, else the folder's
    /// name]
    name: Option<String>,

    /// Remove all services of the stack that the file does not have, wherever they came from [default:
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

    /// Send your logins at the images' registries along: the managers keep them, encrypted, for nodes that
    /// run the services' tasks
    #[arg(long)]
    with_registry_auth: bool,

    /// When to ask registries what images' names mean. All tasks run what was found then
    #[arg(long, value_enum, value_name = "WHEN", default_value = "always")]
    resolve_image: Resolve,

    /// Build all images of services that have build:, whatever their pull_policy says [default: those in which
    /// something has changed]
    #[arg(long, overrides_with = "no_build")]
    build: bool,

    /// Build no image; take those that are here or at their registries
    #[arg(long, overrides_with = "build")]
    no_build: bool,

    /// Don't wait until the tasks run
    #[arg(short, long)]
    detach: bool,

    /// Show nothing on the way
    #[arg(short, long)]
    quiet: bool,

    /// Give up waiting after this long; 0: never
    #[arg(long, default_value = "5m", value_parser = duration::parse)]
    timeout: Duration,

    /// How long all tasks must have run before the deploy counts as done
    #[arg(long, default_value = "1s", value_parser = duration::parse)]
    monitor: Duration,
}

/// When it is looked up what an image's name means.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Resolve {
    /// At each deploy: a new image behind the same tag is a new version of the service.
    Always,
    /// When the name has changed.
    Changed,
    /// Not at all: each node takes what it has or finds.
    Never,
}

impl From<Resolve> for pin::Resolve {
    fn from(value: Resolve) -> Self {
        match value {
            Resolve::Always => Self::Always,
            Resolve::Changed => Self::Changed,
            Resolve::Never => Self::Never,
        }
    }
}

impl Deploy {
    /// Reads the files, and those that they name. Warnings go to standard error.
    pub(crate) fn load(&self) -> anyhow::Result<Loaded> {
        if let Some(name) = self.name.as_ref().filter(|_| self.files.is_usual())
            && [".yml", ".yaml"].iter().any(|end| name.ends_with(end))
        {
            bail!("{name} can't be a stack's name; did you mean -f {name}?");
        }
        let mut loaded = self.files.stack(self.name.as_deref())?;
        read_files(&loaded.source, &mut loaded.stack)?;
        Ok(loaded)
    }

    fn others(&self, stack: &Stack) -> anyhow::Result<Others> {
        let is_on = |name| is_on(name, stack.variable(name));
        let are_removed = match self.prune {
            Some(prune) => prune,
            None => is_on("COMPOSE_REMOVE_ORPHANS")?,
        };
        match (are_removed, is_on("COMPOSE_IGNORE_ORPHANS")?) {
            (true, true) => bail!(
                "COMPOSE_IGNORE_ORPHANS leaves services that the file does not have, and --prune or \
                 COMPOSE_REMOVE_ORPHANS removes them; say one of the two"
            ),
            (true, false) => Ok(Others::Removed),
            (false, true) => Ok(Others::Ignored),
            (false, false) => Ok(Others::Asked),
        }
    }

    fn when_to_build(&self) -> When {
        match (self.build, self.no_build) {
            (true, _) => When::Always,
            (_, true) => When::Never,
            _ => When::Changed,
        }
    }
}

/// What becomes of services of the stack that the file does not have and that may have come from another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Others {
    Removed,
    Ignored,
    /// The user says, if somebody is there.
    Asked,
}

pub(super) async fn run(
    client: &mut Client,
    args: &Deploy,
    Loaded { source, mut stack }: Loaded,
) -> anyhow::Result<ExitCode> {
    let others = args.others(&stack)?;
    if let Some(code) = before_deploy(client, &source, &mut stack, args.when_to_build()).await? {
        return Ok(code);
    }
    let options = DeployOptions {
        resolve: args.resolve_image.into(),
        prune: others == Others::Removed,
        send_credentials: args.with_registry_auth,
    };
    let deployed =
        deploy(client, &source, &mut stack, options, &output::note).await.map_err(report)?;
    for warning in &deployed.warnings {
        output::note(format!("warning: {warning}"));
    }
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
    if others == Others::Asked {
        clear(client, &deployed.left).await?;
    }
    if args.detach {
        return Ok(ExitCode::SUCCESS);
    }
    let since = deployed.stack.as_ref().and_then(|stack| stack.meta.as_ref()?.updated_at);
    let deployed = awaited_services(&stack, &deployed);
    let timeout = (!args.timeout.is_zero()).then_some(args.timeout);
    let patience = Patience { timeout, monitor: args.monitor, quiet: args.quiet };
    // An update that is paused has not brought what the file says, whenever it was begun.
    let awaited = |service| AwaitedService { paused: false, ..awaited(service, since) };
    follow(client, deployed.map(awaited).collect(), patience).await
}

/// Removes services that the file does not have and that may have come from another, if somebody is there
/// who says so.
async fn clear(client: &mut Client, left: &[String]) -> anyhow::Result<()> {
    if left.is_empty() {
        return Ok(());
    }
    let names = left.join(", ");
    if !std::io::stdin().is_terminal() {
        output::note(format!(
            "warning: {names}: of this stack, and not in the file; --prune removes what the file does not have"
        ));
        return Ok(());
    }
    output::note(format!("Not in the file, but of this stack: {names}."));
    if confirm("them")? {
        for service in left {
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

    use super::{Loaded, read_files};

    /// What becomes of a config whose file is `path`.
    fn config(folder: &std::path::Path, path: &str) -> Result<StackSpec, String> {
        let service = "services: {web: {image: nginx, configs: [data]}}";
        let text = format!("{service}\nconfigs:\n  data: {{file: {path}}}\n");
        let Loaded { source, mut stack } = Loaded::from_text(folder, "app.yml", &text);
        read_files(&source, &mut stack).map_err(|error| error.to_string())?;
        Ok(stack.spec)
    }

    #[test]
    fn a_file_that_is_no_data_is_refused_with_its_place() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path();
        fs::write(folder.join("some"), "a\n").unwrap();
        fs::write(folder.join("most"), vec![0_u8; 1_024_000]).unwrap();
        fs::write(folder.join("more"), vec![0_u8; 1_024_001]).unwrap();
        let some = config(folder, "./some").unwrap();
        let most = config(folder, "most").unwrap();
        fs::write(folder.join("empty"), "").unwrap();
        let wrong = ["./none", ".", "more", "empty"].map(|path| config(folder, path).unwrap_err());
        assert_eq!(some.payloads[0].data, b"a\n");
        assert_eq!(most.payloads[0].data.len(), 1_024_000);
        for (error, rule) in
            wrong.iter().zip(["can't read", "is a folder", "is too large", "is empty"])
        {
            assert!(error.contains("app.yml:3:16: configs.data.file: "), "{error}");
            assert!(error.contains(rule), "{error}");
        }
    }
}
