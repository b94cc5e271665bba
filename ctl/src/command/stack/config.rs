//! Implements `ctl stack config`, which prints the resolved compose project.

use anyhow::bail;
use clap::{Args, ValueEnum};
use serde_json::Value;
use sha2::{Digest, Sha256};
use shoal_compose::{LoadedProject, Project};

use super::files::{Files, ProjectInput};
use crate::ui::output;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Format {
    /// YAML that can be loaded again, with $ escaped as $$.
    Yaml,
    Json,
}

/// Print the merged and resolved compose file.
///
/// Interpolates variables, expands short syntax, merges files, and resolves include and extends.
/// Unsupported features are printed too; only `ctl stack deploy` rejects them.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  ctl stack config -f app.yml -f production.yml\n  ctl stack config --images\n  ctl stack config --profile '*' --format json"
)]
pub(crate) struct Config {
    #[command(flatten)]
    files: Files,

    /// Stack name [default: COMPOSE_PROJECT_NAME, then name: in the compose file, then the
    /// directory name]
    #[arg(short, long, value_name = "NAME")]
    project_name: Option<String>,

    #[arg(long, value_enum, default_value = "yaml")]
    format: Format,

    #[command(flatten)]
    selection: Selection,
}

/// Mutually exclusive flags that select what to print.
#[derive(Debug, Args)]
#[group(multiple = false)]
struct Selection {
    /// Only validate the files
    #[arg(short, long)]
    quiet: bool,
    /// Print the service names, one per line
    #[arg(long)]
    services: bool,
    /// Print the image names, one per line
    #[arg(long)]
    images: bool,
    /// Print the volume names, one per line
    #[arg(long)]
    volumes: bool,
    /// Print the network names, one per line
    #[arg(long)]
    networks: bool,
    /// Print the profile names, one per line
    #[arg(long)]
    profiles: bool,
    /// Print the referenced variables and their defaults
    #[arg(long)]
    variables: bool,
    /// Print the configuration hash of each service
    #[arg(long)]
    hash: bool,
}

impl Config {
    pub(crate) fn run(&self) -> anyhow::Result<()> {
        let opened = self.files.open()?;
        // List variables without loading the project, since required ones may still be unset.
        if self.selection.variables {
            return variables(&opened);
        }
        let options = opened.options(self.project_name.as_deref());
        match shoal_compose::load(opened.sources.clone(), &options, &opened.reader()) {
            Ok(loaded) => {
                opened.warn(&loaded.warnings);
                self.show(&loaded)
            }
            Err(errors) => bail!("cannot use the compose file\n{errors}"),
        }
    }

    fn show(&self, loaded: &LoadedProject) -> anyhow::Result<()> {
        let project = &loaded.project;
        let names = |names: Vec<&str>| names.into_iter().try_for_each(output::line);
        match &self.selection {
            Selection { quiet: true, .. } => Ok(()),
            Selection { services: true, .. } => names(project.names("services")),
            Selection { volumes: true, .. } => names(project.names("volumes")),
            Selection { networks: true, .. } => names(project.names("networks")),
            Selection { images: true, .. } => project.images().values().try_for_each(output::line),
            Selection { profiles: true, .. } => {
                project.profiles().iter().try_for_each(output::line)
            }
            Selection { hash: true, .. } => hashes(project),
            _ if self.format == Format::Json => output::document(&serde_json::to_value(project)?),
            _ => output::lines(&project.to_yaml()),
        }
    }
}

fn variables(opened: &ProjectInput) -> anyhow::Result<()> {
    let named = match shoal_compose::variables(opened.sources.clone(), &opened.reader()) {
        Ok(named) => named,
        Err(errors) => bail!("cannot use the compose file\n{errors}"),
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
        // Key order must not affect the hash.
        service.sort_all_objects();
        output::line(format!("{name} {:x}", Sha256::digest(service.to_string())))?;
    }
    Ok(())
}
