//! Shared implementation of the `inspect` commands, which print objects as Docker-compatible JSON
//! or through a template.

mod find;

use std::process::ExitCode;

use clap::Args;
use prost::{Message, Name};
use serde::Serialize;
use serde_json::Value as Json;
use serde_json::ser::{PrettyFormatter, Serializer};
use shoal_docker::Value;

pub(crate) use find::{Kind, summary};

use crate::client::Client;
use crate::template::Template;
use crate::ui::batch_errors::Batch;
use crate::ui::output;

/// Display detailed information on containers, images, networks, volumes, services, tasks, nodes,
/// secrets or configs.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  ctl inspect web\n  ctl inspect -f '{{.State.Status}} {{.NetworkSettings.IPAddress}}' web db\n  ctl inspect --type volume data"
)]
pub(crate) struct Inspect {
    #[command(flatten)]
    output_format: FormatArgs,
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
        inspect_all(client, self.r#type.or(kind), self.names, &self.output_format, self.size).await
    }
}

/// Options for inspecting objects of one type.
#[derive(Debug, Args)]
pub(crate) struct TypedInspect {
    #[command(flatten)]
    output_format: FormatArgs,
    /// Names, IDs or ID prefixes
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
}

impl TypedInspect {
    /// Replaces each name with the result of `map`.
    pub(crate) fn map_names(self, map: impl FnMut(String) -> String) -> Self {
        Self { names: self.names.into_iter().map(map).collect(), ..self }
    }

    pub(crate) async fn run(self, client: &mut Client, kind: Kind) -> anyhow::Result<ExitCode> {
        inspect_all(client, Some(kind), self.names, &self.output_format, false).await
    }
}

/// Prints the objects that exist and returns a failure code if any is missing.
pub(crate) async fn inspect_all(
    client: &mut Client,
    kind: Option<Kind>,
    names: Vec<String>,
    output_format: &FormatArgs,
    sizes: bool,
) -> anyhow::Result<ExitCode> {
    let mut outcome = Batch::new();
    let mut found = Vec::new();
    for name in names {
        let inspected = match kind {
            Some(kind) => find::by_kind(client, kind, &name, sizes).await,
            None => find::by_name(client, &name, sizes, output_format).await,
        };
        found.extend(outcome.value(inspected));
    }
    output_format.print(found)?;
    Ok(outcome.code)
}

/// The `--format` option of the `inspect` commands.
#[derive(Debug, Clone, Args)]
pub(crate) struct FormatArgs {
    /// Output format: json (one line), api (all fields, with gRPC names), or a template such as
    /// '{{.Name}}' [default: Docker-compatible JSON]
    #[arg(short, long, value_parser = InspectFormat::parse)]
    format: Option<InspectFormat>,
}

#[derive(Debug, Clone)]
enum InspectFormat {
    Json,
    Api,
    Template(Template),
}

impl InspectFormat {
    fn parse(text: &str) -> Result<Self, String> {
        match text {
            "json" => Ok(Self::Json),
            "api" => Ok(Self::Api),
            text => Template::parse(text).map(Self::Template),
        }
    }
}

/// An inspected object in both output representations.
pub(crate) struct Inspected {
    /// Docker-compatible representation.
    pub(crate) shown: Value,
    /// Produces the gRPC API representation. It is lazy because loading the API's descriptors
    /// takes longer than the rest of the command.
    api: Box<dyn Fn() -> Json + Send + Sync>,
}

impl Inspected {
    /// Pairs an API message with its Docker-compatible representation.
    pub(crate) fn new<M: Message + Name + Clone + 'static>(shown: Value, message: &M) -> Self {
        let message = message.clone();
        Self { shown, api: Box::new(move || output::api(&message)) }
    }
}

impl FormatArgs {
    /// Returns whether `--format` was omitted.
    pub(crate) fn is_default(&self) -> bool {
        self.format.is_none()
    }

    /// Returns whether the template, if any, renders successfully for the object.
    fn can_render(&self, object: &Inspected) -> bool {
        match &self.format {
            Some(InspectFormat::Template(template)) => template.render(&object.shown).is_ok(),
            _ => true,
        }
    }

    /// Prints the objects as a JSON array, or renders the template for each.
    ///
    /// # Errors
    ///
    /// Returns an error if the template refers to a missing field or writing fails.
    pub(crate) fn print(&self, found: Vec<Inspected>) -> anyhow::Result<()> {
        let shown = || found.iter().map(|object| object.shown.to_json()).collect::<Json>();
        match &self.format {
            None => print_pretty(&shown()),
            Some(InspectFormat::Json) => output::raw_line(shown()),
            Some(InspectFormat::Api) => {
                print_pretty(&found.into_iter().map(|object| (object.api)()).collect())
            }
            Some(InspectFormat::Template(template)) => lines(template, &found),
        }
    }

    /// Prints a singleton object, such as the output of `info`, without an array.
    pub(crate) fn print_one(&self, object: &Inspected) -> anyhow::Result<()> {
        match &self.format {
            Some(InspectFormat::Template(template)) => print_template(template, object),
            Some(InspectFormat::Api) => print_pretty(&(object.api)()),
            _ => output::raw_line(object.shown.to_json_text()),
        }
    }
}

fn print_template(template: &Template, object: &Inspected) -> anyhow::Result<()> {
    output::raw_line(template.render(&object.shown).map_err(anyhow::Error::msg)?)
}

/// Renders one line per object and then returns the first error. Prints an empty line if nothing
/// renders, as Docker does.
fn lines(template: &Template, found: &[Inspected]) -> anyhow::Result<()> {
    let rendered: Vec<_> = found.iter().map(|object| template.render(&object.shown)).collect();
    rendered.iter().flatten().try_for_each(output::raw_line)?;
    if !rendered.iter().any(Result::is_ok) {
        output::line("")?;
    }
    let first_error = rendered.into_iter().find_map(Result::err);
    first_error.map_or(Ok(()), |error| Err(anyhow::Error::msg(error)))
}

/// Pretty-prints JSON with Docker's four-space indentation, which scripts rely on.
fn print_pretty(value: &Json) -> anyhow::Result<()> {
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
        let container = Inspected { shown: object! { "Id": "a" }, api: Box::new(|| Json::Null) };
        let output_format =
            |text: &str| FormatArgs { format: Some(InspectFormat::parse(text).unwrap()) };
        assert!(
            output_format("{{.Id}}").can_render(&container)
                && output_format("json").can_render(&container)
        );
        assert!(!output_format("{{.Status.ContainerStatus.ContainerID}}").can_render(&container));
    }
}
