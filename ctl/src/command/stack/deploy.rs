//! `ctl stack deploy`.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::bail;
use clap::Args;
use shoal_compose::{PayloadFile, Stack};
use shoal_proto::units::duration;
use shoal_proto::v1::{
    AwaitedService, DeployStackRequest, ListServicesRequest, RegistryLogin, RemoveServiceRequest,
    RenamedService, ServiceSpec, StackSpec,
};
use tonic::{Code, Status};

use super::beside;
use super::build::{When, before_deploy};
use super::files::Files;
use super::variables::is_on;
use super::written::project;
use crate::client::Client;
use crate::host::credentials::SentAlong;
use crate::host::untrusted_path::{Foreign, read_all};
use crate::pin::{Pinned, Resolve, pin};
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

impl Deploy {
    /// Reads the files, and those that they name. Warnings go to standard error.
    pub(crate) fn load(&self) -> anyhow::Result<Stack> {
        if let Some(name) = self.name.as_ref().filter(|_| self.files.is_usual())
            && [".yml", ".yaml"].iter().any(|end| name.ends_with(end))
        {
            bail!("{name} can't be a stack's name; did you mean -f {name}?");
        }
        let mut loaded = self.files.stack(self.name.as_deref())?;
        read_files(&mut loaded)?;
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

/// Sets the data of the secrets and configs that are in files, and looks for what is to be mounted. All
/// files that can't be used are told of at once.
fn read_files(stack: &mut Stack) -> anyhow::Result<()> {
    let foreign = &project(stack.first_file().as_ref());
    let mut wrong = read_payloads(&stack.files, &mut stack.spec, foreign);
    wrong.extend(beside::missing(stack));
    if !wrong.is_empty() {
        bail!("the compose file can't be used\n{}", wrong.join("\n"));
    }
    Ok(())
}

/// Returns what is wrong with them.
fn read_payloads(files: &[PayloadFile], spec: &mut StackSpec, foreign: &Foreign) -> Vec<String> {
    let mut wrong = Vec::new();
    for file in files {
        match (content(&file.path, file.limit, foreign), spec.payloads.get_mut(file.payload)) {
            (Ok(data), Some(payload)) => payload.data = data,
            (Ok(_), None) => {}
            (Err(rule), _) => wrong.push(file.diagnostic(rule).to_string()),
        }
    }
    wrong
}

/// All of a file, or why it is none that can be used.
fn content(path: &str, limit: usize, foreign: &Foreign) -> Result<Vec<u8>, String> {
    let failed = |error: std::io::Error| format!("can't read {path}: {error}");
    let file = foreign.file(path).map_err(failed)?;
    if file.metadata().map_err(failed)?.is_dir() {
        return Err(format!("{path} is a folder; want a file"));
    }
    let data = read_all(file, limit as u64).map_err(failed)?;
    let data = data.ok_or_else(|| format!("{path} is too large; {limit} bytes are the most"))?;
    if data.is_empty() {
        return Err(format!(
            "{path} is empty, as no secret or config of a cluster can be; mount it as a file"
        ));
    }
    Ok(data)
}

pub(super) async fn run(
    client: &mut Client,
    args: &Deploy,
    mut stack: Stack,
) -> anyhow::Result<ExitCode> {
    let others = args.others(&stack)?;
    if let Some(code) = before_deploy(client, &mut stack, args.when_to_build()).await? {
        return Ok(code);
    }
    beside::settle(client, &mut stack).await?;
    pin_images(client, &mut stack.spec, args.resolve_image).await?;
    let logins = if args.with_registry_auth { logins(&stack.spec) } else { BTreeMap::new() };
    let prune = others == Others::Removed;
    let request = DeployStackRequest { spec: Some(stack.spec.clone()), prune, logins };
    let deployed = client.control.deploy_stack(request).await;
    let deployed = deployed.map_err(|status| refused(&stack, status))?.into_inner();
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
    let since = deployed.stack.and_then(|stack| stack.meta).and_then(|meta| meta.updated_at);
    let deployed = deployed.services.iter().filter(|service| {
        let name = service.spec.as_ref().map(|spec| &spec.name);
        let is_other = |name| deployed.left.contains(name) || stack.spec.inactive.contains(name);
        !service.removing && !name.is_some_and(is_other)
    });
    let timeout = (!args.timeout.is_zero()).then_some(args.timeout);
    let patience = Patience { timeout, monitor: args.monitor, quiet: args.quiet };
    // An update that is paused has not brought what the file says, whenever it was begun.
    let awaited = |service| AwaitedService { paused: false, ..awaited(service, since) };
    follow(client, deployed.map(awaited).collect(), patience).await
}

async fn pin_images(
    client: &mut Client,
    stack: &mut StackSpec,
    resolve: Resolve,
) -> anyhow::Result<()> {
    let request = ListServicesRequest { stack: stack.name.clone() };
    let services = match client.control.list_services(request).await {
        // It is new.
        Err(status) if status.code() == Code::NotFound => Vec::new(),
        listed => listed?.into_inner().services,
    };
    let image = |spec: &ServiceSpec| Some(spec.task.as_ref()?.container.as_ref()?.image.clone());
    let current = |spec: ServiceSpec| Some((spec.name.clone(), image(&spec)?));
    let specs = services.into_iter().filter_map(|one| one.service?.spec);
    let mut current: BTreeMap<String, String> = specs.filter_map(current).collect();
    let specs = stack.services.iter_mut().filter_map(|service| service.spec.as_mut());
    let pinned = specs.map(|spec| Pinned { current: current.remove(&spec.name), spec });
    pin(client, pinned.collect(), resolve).await;
    Ok(())
}

/// The user's logins at the registries of the services' images, by the services' full names.
fn logins(spec: &StackSpec) -> BTreeMap<String, RegistryLogin> {
    let mut known = SentAlong::default();
    let services = spec.services.iter().filter_map(|service| service.spec.as_ref());
    let login = |service: &ServiceSpec| {
        let image = &service.task.as_ref()?.container.as_ref()?.image;
        Some((service.name.clone(), known.at(image)?))
    };
    services.filter_map(login).collect()
}

/// Why the cluster does not take the stack, with its line where it is about one.
fn refused(stack: &Stack, status: Status) -> anyhow::Error {
    let place = status.metadata().get("shoal-place").and_then(|place| place.to_str().ok());
    match place.and_then(|place| stack.diagnostic(place, status.message())) {
        Some(shown) => anyhow::anyhow!("the cluster can't take the compose file\n{shown}"),
        None => status.into(),
    }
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
    use std::collections::BTreeMap;
    use std::fs;

    use shoal_compose::{LoadOptions, SourceFile};
    use shoal_proto::v1::StackSpec;

    use super::read_files;

    /// What becomes of a config whose file is `path`.
    fn config(folder: &std::path::Path, path: &str) -> Result<StackSpec, String> {
        let service = "services: {web: {image: nginx, configs: [data]}}";
        let text = format!("{service}\nconfigs:\n  data: {{file: {path}}}\n");
        let options = LoadOptions {
            project_name: Some("shop"),
            default_name: "",
            working_dir: &folder.to_string_lossy(),
            environment: &BTreeMap::new(),
            profiles: &[],
        };
        let source = SourceFile::new("app.yml", text);
        let none = |_: &str| Err(std::io::ErrorKind::NotFound.into());
        let mut stack = shoal_compose::load_stack(vec![source], &options, &none).unwrap();
        read_files(&mut stack).map_err(|error| error.to_string())?;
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
