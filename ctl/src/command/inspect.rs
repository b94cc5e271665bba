//! Shared implementation of the `inspect` commands, which print objects as Docker-compatible JSON
//! or through a template.

mod find;

use std::process::ExitCode;

use clap::Args;
use serde::Serialize;
use serde_json::Value as Json;
use serde_json::ser::{PrettyFormatter, Serializer};
use shoal_docker::Value;

pub(crate) use find::{Kind, summary};

use crate::client::Client;
use crate::template::Template;
use crate::ui::batch::Outcome;
use crate::ui::output;

/// Display detailed information on containers, images, networks, volumes, services, tasks, nodes,
/// secrets or configs.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  ctl inspect web\n  ctl inspect -f '{{.State.Status}} {{.NetworkSettings.IPAddress}}' web db\n  ctl inspect --type volume data"
)]
pub(crate) struct Inspect {
    #[command(flatten)]
    look: Look,
    /// Only inspect objects of this type [default: the first type with a match]
    #[arg(long, value_enum)]
    r#type: Option<Kind>,
    /// Display total file sizes for containers
    #[arg(short, long)]
    size: bool,
    /// Names, IDs or ID prefixes
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
}

impl Inspect {
    /// Inspects the named objects. `kind` applies unless `--type` is given.
    pub(crate) async fn run(
        self,
        client: &mut Client,
        kind: Option<Kind>,
    ) -> anyhow::Result<ExitCode> {
        all(client, self.r#type.or(kind), self.names, &self.look, self.size).await
    }
}

/// Options for inspecting objects of one type.
#[derive(Debug, Args)]
pub(crate) struct Named {
    #[command(flatten)]
    look: Look,
    /// Names, IDs or ID prefixes
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
}

impl Named {
    pub(crate) async fn run(self, client: &mut Client, kind: Kind) -> anyhow::Result<ExitCode> {
        all(client, Some(kind), self.names, &self.look, false).await
    }
}

/// Prints the objects that exist and returns a failure code if any is missing.
pub(crate) async fn all(
    client: &mut Client,
    kind: Option<Kind>,
    names: Vec<String>,
    look: &Look,
    sizes: bool,
) -> anyhow::Result<ExitCode> {
    let mut outcome = Outcome::new();
    let mut found = Vec::new();
    for name in names {
        let one = match kind {
            Some(kind) => find::one(client, kind, &name, sizes).await,
            None => find::any(client, &name, sizes, look).await,
        };
        found.extend(outcome.value(one));
    }
    look.print(found)?;
    Ok(outcome.code)
}

/// The `--format` option of the `inspect` commands.
#[derive(Debug, Clone, Args)]
pub(crate) struct Look {
    /// Output format: json (one line), api (all fields, with gRPC names), or a template such as
    /// '{{.Name}}' [default: Docker-compatible JSON]
    #[arg(short, long, value_parser = Form::parse)]
    format: Option<Form>,
}

#[derive(Debug, Clone)]
enum Form {
    Json,
    Api,
    Template(Template),
}

impl Form {
    fn parse(text: &str) -> Result<Self, String> {
        match text {
            "json" => Ok(Self::Json),
            "api" => Ok(Self::Api),
            text => Template::parse(text).map(Self::Template),
        }
    }
}

/// An inspected object in both output representations.
#[derive(Debug)]
pub(crate) struct Found {
    /// Docker-compatible representation.
    pub(crate) shown: Value,
    /// gRPC API representation.
    pub(crate) api: Json,
}

impl Look {
    /// Returns whether `--format` was omitted.
    pub(crate) fn is_usual(&self) -> bool {
        self.format.is_none()
    }

    /// Returns whether the template, if any, renders successfully for the object.
    fn suits(&self, one: &Found) -> bool {
        match &self.format {
            Some(Form::Template(template)) => template.render(&one.shown).is_ok(),
            _ => true,
        }
    }

    /// Prints the objects as a JSON array, or renders the template for each.
    ///
    /// # Errors
    ///
    /// Returns an error if the template refers to a missing field or writing fails.
    pub(crate) fn print(&self, found: Vec<Found>) -> anyhow::Result<()> {
        let shown = || found.iter().map(|one| one.shown.to_json()).collect::<Json>();
        match &self.format {
            None => document(&shown()),
            Some(Form::Json) => output::raw_line(shown()),
            Some(Form::Api) => document(&found.into_iter().map(|one| one.api).collect()),
            Some(Form::Template(template)) => lines(template, &found),
        }
    }

    /// Prints a singleton object, such as the output of `info`, without an array.
    pub(crate) fn print_one(&self, one: &Found) -> anyhow::Result<()> {
        match &self.format {
            Some(Form::Template(template)) => made(template, one),
            Some(Form::Api) => document(&one.api),
            _ => output::raw_line(one.shown.to_json_text()),
        }
    }
}

fn made(template: &Template, one: &Found) -> anyhow::Result<()> {
    output::raw_line(template.render(&one.shown).map_err(anyhow::Error::msg)?)
}

/// Renders one line per object and then returns the first error. Prints an empty line if nothing
/// renders, as Docker does.
fn lines(template: &Template, found: &[Found]) -> anyhow::Result<()> {
    let made: Vec<_> = found.iter().map(|one| template.render(&one.shown)).collect();
    made.iter().flatten().try_for_each(output::raw_line)?;
    if !made.iter().any(Result::is_ok) {
        output::line("")?;
    }
    let wrong = made.into_iter().find_map(Result::err);
    wrong.map_or(Ok(()), |error| Err(anyhow::Error::msg(error)))
}

/// Pretty-prints JSON with Docker's four-space indentation, which scripts rely on.
fn document(value: &Json) -> anyhow::Result<()> {
    let mut text = Vec::new();
    let pretty = PrettyFormatter::with_indent(b"    ");
    value.serialize(&mut Serializer::with_formatter(&mut text, pretty))?;
    output::json_text(str::from_utf8(&text)?)
}

#[cfg(test)]
mod tests {
    use shoal_docker::object;

    use super::*;

    #[test]
    fn template_applies_only_to_matching_object() {
        let container = Found { shown: object! { "Id": "a" }, api: Json::Null };
        let look = |text: &str| Look { format: Some(Form::parse(text).unwrap()) };
        assert!(look("{{.Id}}").suits(&container) && look("json").suits(&container));
        assert!(!look("{{.Status.ContainerStatus.ContainerID}}").suits(&container));
    }
}
