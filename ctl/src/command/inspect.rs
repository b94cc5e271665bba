//! `ctl inspect` and its like: things as JSON in Docker's shape, or by a template.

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

/// Show all that is known of containers, images, networks, volumes, services, tasks, nodes, secrets or configs.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  ctl inspect web\n  ctl inspect -f '{{.State.Status}} {{.NetworkSettings.IPAddress}}' web db\n  ctl inspect --type volume data"
)]
pub(crate) struct Inspect {
    #[command(flatten)]
    look: Look,
    /// What it is [default: the first that has the name]
    #[arg(long, value_enum)]
    r#type: Option<Kind>,
    /// Of containers, also how much their files take
    #[arg(short, long)]
    size: bool,
    /// By name, id, or the beginning of an id
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
}

impl Inspect {
    /// `kind`: what it is unless somebody says otherwise.
    pub(crate) async fn run(
        self,
        client: &mut Client,
        kind: Option<Kind>,
    ) -> anyhow::Result<ExitCode> {
        all(client, self.r#type.or(kind), self.names, &self.look, self.size).await
    }
}

/// Things of one kind.
#[derive(Debug, Args)]
pub(crate) struct Named {
    #[command(flatten)]
    look: Look,
    /// By name, id, or the beginning of an id
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
}

impl Named {
    pub(crate) async fn run(self, client: &mut Client, kind: Kind) -> anyhow::Result<ExitCode> {
        all(client, Some(kind), self.names, &self.look, false).await
    }
}

/// Shows those that are there, and fails when one is not.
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

/// What is shown of things, and how.
#[derive(Debug, Clone, Args)]
pub(crate) struct Look {
    /// json: on one line; api: all that is known, with the names of the gRPC API; or a template, once for each:
    /// '{{.Name}}' [default: JSON in Docker's shape]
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

/// One thing.
#[derive(Debug)]
pub(crate) struct Found {
    /// In Docker's shape.
    pub(crate) shown: Value,
    /// As the gRPC API has it.
    pub(crate) api: Json,
}

impl Look {
    /// Whether nobody has said how.
    pub(crate) fn is_usual(&self) -> bool {
        self.format.is_none()
    }

    /// Whether the thing has what the template asks for.
    fn suits(&self, one: &Found) -> bool {
        match &self.format {
            Some(Form::Template(template)) => template.render(&one.shown).is_ok(),
            _ => true,
        }
    }

    /// An array of them, or of each what the template makes.
    ///
    /// # Errors
    /// The template asks for what there is not, or it can't be written.
    pub(crate) fn print(&self, found: Vec<Found>) -> anyhow::Result<()> {
        let shown = || found.iter().map(|one| one.shown.to_json()).collect::<Json>();
        match &self.format {
            None => document(&shown()),
            Some(Form::Json) => output::raw_line(shown()),
            Some(Form::Api) => document(&found.into_iter().map(|one| one.api).collect()),
            Some(Form::Template(template)) => lines(template, &found),
        }
    }

    /// One that there always is, such as what `info` shows.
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

/// A line of each, whatever is wrong with others; an empty one where there is none, as in Docker.
fn lines(template: &Template, found: &[Found]) -> anyhow::Result<()> {
    let made: Vec<_> = found.iter().map(|one| template.render(&one.shown)).collect();
    made.iter().flatten().try_for_each(output::raw_line)?;
    if !made.iter().any(Result::is_ok) {
        output::line("")?;
    }
    let wrong = made.into_iter().find_map(Result::err);
    wrong.map_or(Ok(()), |error| Err(anyhow::Error::msg(error)))
}

/// Four spaces, as scripts have known it for years.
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
    fn a_template_tells_what_it_is_for() {
        let container = Found { shown: object! { "Id": "a" }, api: Json::Null };
        let look = |text: &str| Look { format: Some(Form::parse(text).unwrap()) };
        assert!(look("{{.Id}}").suits(&container) && look("json").suits(&container));
        assert!(!look("{{.Status.ContainerStatus.ContainerID}}").suits(&container));
    }
}
