//! `ctl stack config`.

use anyhow::bail;
use clap::{Args, ValueEnum};
use serde_json::Value;
use sha2::{Digest, Sha256};
use shoal_compose::{Loaded, Project};

use super::files::{Files, Opened};
use crate::ui::output;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Format {
    /// To be read again: a dollar is two.
    Yaml,
    Json,
}

/// Show what compose files say together.
///
/// Variables are replaced, short forms written out, files merged, includes and extended services
/// followed. What the cluster can't do yet is shown all the same; only `ctl stack deploy` refuses it.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  ctl stack config -f app.yml -f production.yml\n  ctl stack config --images\n  ctl stack config --profile '*' --format json"
)]
pub(crate) struct Config {
    #[command(flatten)]
    files: Files,

    /// Name of the stack [default: COMPOSE_PROJECT_NAME, else the files' name:, else the folder's
    /// name]
    #[arg(short, long, value_name = "NAME")]
    project_name: Option<String>,

    #[arg(long, value_enum, default_value = "yaml")]
    format: Format,

    #[command(flatten)]
    part: Part,
}

/// One of them at the most.
#[derive(Debug, Args)]
#[group(multiple = false)]
struct Part {
    /// Print the names of the services alone
    #[arg(long)]
    services: bool,
    /// Print the images alone
    #[arg(long)]
    images: bool,
    /// Print the names of the volumes alone
    #[arg(long)]
    volumes: bool,
    /// Print the names of the networks alone
    #[arg(long)]
    networks: bool,
    /// Print the profiles that services have
    #[arg(long)]
    profiles: bool,
    /// Print the variables that the files name, with their defaults
    #[arg(long)]
    variables: bool,
    /// Print a hash of each service, which changes with what it is
    #[arg(long)]
    hash: bool,
}

impl Config {
    pub(crate) fn run(&self) -> anyhow::Result<()> {
        let opened = self.files.open()?;
        // Who asks for them may not have set them yet.
        if self.part.variables {
            return variables(&opened);
        }
        let options = opened.options(self.project_name.as_deref());
        match shoal_compose::load(opened.sources.clone(), &options, &opened.reader()) {
            Ok(loaded) => {
                opened.warn(&loaded.warnings);
                self.show(&loaded)
            }
            Err(errors) => bail!("the compose file can't be used\n{errors}"),
        }
    }

    fn show(&self, loaded: &Loaded) -> anyhow::Result<()> {
        let project = &loaded.project;
        let names = |names: Vec<&str>| names.into_iter().try_for_each(output::line);
        match &self.part {
            Part { services: true, .. } => names(project.names("services")),
            Part { volumes: true, .. } => names(project.names("volumes")),
            Part { networks: true, .. } => names(project.names("networks")),
            Part { images: true, .. } => project.images().values().try_for_each(output::line),
            Part { profiles: true, .. } => project.profiles().iter().try_for_each(output::line),
            Part { hash: true, .. } => hashes(project),
            _ if self.format == Format::Json => output::document(&serde_json::to_value(project)?),
            _ => output::lines(&project.to_yaml()),
        }
    }
}

fn variables(opened: &Opened) -> anyhow::Result<()> {
    let named = match shoal_compose::variables(opened.sources.clone(), &opened.reader()) {
        Ok(named) => named,
        Err(errors) => bail!("the compose file can't be used\n{errors}"),
    };
    let rows: Vec<Vec<String>> = named
        .iter()
        .map(|(name, variable)| {
            let value = opened.variable(name).unwrap_or_default().to_owned();
            let default = variable.default.clone();
            vec![name.clone(), variable.is_required.to_string(), default, value]
        })
        .collect();
    output::table(&["NAME", "REQUIRED", "DEFAULT", "VALUE"], &rows)
}

fn hashes(project: &Project) -> anyhow::Result<()> {
    let Value::Object(project) = serde_json::to_value(project)? else { return Ok(()) };
    let services = project.get("services").and_then(Value::as_object);
    for (name, service) in services.into_iter().flatten() {
        let mut service = service.clone();
        // The order of a file means nothing.
        service.sort_all_objects();
        output::line(format!("{name} {:x}", Sha256::digest(service.to_string())))?;
    }
    Ok(())
}
