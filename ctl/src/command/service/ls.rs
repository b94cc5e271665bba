//! Implements `ctl service ls` and `ctl stack services`.

use std::process::ExitCode;

use clap::Args;
use shoal_docker::filter::{Filter, FilterError, has_label, passes_filters};
use shoal_docker::object;
use shoal_proto::spec::image_name;
use shoal_proto::v1::{HealthLevel, HealthState, ListServicesRequest, ServiceSummary};

use super::mode;
use super::options::port::published;
use crate::client::Client;
use crate::command::ListArgs;
use crate::ui::listing::{Row, Table, label, labels};
use crate::ui::natural_sort::natural_key;
use crate::ui::output::short;

/// Options for listing services.
#[derive(Debug, Args)]
pub(crate) struct Ls {
    #[command(flatten)]
    ids: ListArgs,
    /// Filter output: name=PREFIX, id=PREFIX, label=…[=…],
    /// mode=replicated|global|replicated-job|global-job
    #[arg(short, long, value_name = "FILTER", value_parser = filter)]
    filter: Vec<Filter>,
}

const MODES: [&str; 4] = ["replicated", "global", "replicated-job", "global-job"];

fn filter(text: &str) -> Result<Filter, FilterError> {
    let filter = Filter::parse(text, &["name", "id", "label", "mode"])?;
    if filter.key == "mode" { filter.one_of(&MODES) } else { Ok(filter) }
}

fn matches(filters: &[Filter], summary: &ServiceSummary) -> bool {
    let service = summary.service.clone().unwrap_or_default();
    let spec = service.spec.unwrap_or_default();
    passes_filters(filters, |Filter { key, value }| match *key {
        "name" => spec.name.starts_with(value.as_str()),
        "id" => service.id.starts_with(value.as_str()),
        "label" => has_label(&spec.labels, value),
        _ => mode::name(&spec).replace(' ', "-") == *value,
    })
}

pub(in crate::command) async fn ls(
    client: &mut Client,
    request: ListServicesRequest,
    args: &Ls,
) -> anyhow::Result<ExitCode> {
    let mut services = client.list(request).await?;
    services.retain(|summary| matches(&args.filter, summary));
    let name = |summary: &ServiceSummary| {
        let spec = summary.service.as_ref().and_then(|service| service.spec.as_ref());
        spec.map(|spec| natural_key(&spec.name))
    };
    services.sort_by_cached_key(name);
    let rows: Vec<Row> = services.iter().map(row).collect();

    let mut shown = TABLE.shown.to_vec();
    if services.iter().any(is_troubled) {
        shown.push("State");
    }
    args.ids.print(Table { shown: &shown, ..TABLE }, &rows, &services)?;
    Ok(ExitCode::SUCCESS)
}

/// Returns whether Docker's columns would hide that the service has, or has just had, a problem.
fn is_troubled(summary: &ServiceSummary) -> bool {
    summary.health.as_ref().is_some_and(|health| {
        health.level() >= HealthLevel::Warning || health.state() == HealthState::Recovering
    })
}

const TABLE: Table<'_> = Table {
    headers: &[
        ("ID", "ID"),
        ("Name", "NAME"),
        ("Mode", "MODE"),
        ("Replicas", "REPLICAS"),
        ("Image", "IMAGE"),
        ("Ports", "PORTS"),
        ("State", "STATE"),
        ("Labels", "LABELS"),
    ],
    shown: &["ID", "Name", "Mode", "Replicas", "Image", "Ports"],
};

fn row(summary: &ServiceSummary) -> Row {
    let service = summary.service.clone().unwrap_or_default();
    let counts = summary.counts.unwrap_or_default();
    let replicas = mode::replicas(&service, &counts);
    let spec = service.spec.unwrap_or_default();
    let mode = mode::describe(&spec);
    let container = spec.task.unwrap_or_default().container.unwrap_or_default();
    let ports: Vec<String> = service.ports.iter().map(published).collect();
    let fields = object! {
        "ID": short(&service.id, false),
        "Name": spec.name,
        "Mode": mode,
        "Replicas": replicas,
        "Image": image_name::without_digest(&container.image),
        "Ports": ports.join(", "),
        "State": summary.health.clone().unwrap_or_default().label,
        "Labels": labels(&spec.labels),
        "Label": label(&spec.labels),
    };
    Row::new(service.id, fields)
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{Service, ServiceSpec};

    use super::*;

    #[test]
    fn filters_match_names_labels_and_modes() {
        let spec = ServiceSpec {
            name: "shop_web".to_owned(),
            labels: [("team".to_owned(), "a".to_owned())].into(),
            ..ServiceSpec::default()
        };
        let service = Service { id: "abc".to_owned(), spec: Some(spec), ..Service::default() };
        let summary = ServiceSummary { service: Some(service), ..ServiceSummary::default() };
        let shows = |text: &str| matches(&[filter(text).unwrap()], &summary);
        for text in ["name=shop_", "id=ab", "label=team=a", "mode=replicated"] {
            assert!(shows(text), "{text}");
        }
        for text in ["name=web", "id=b", "label=other", "mode=global-job"] {
            assert!(!shows(text), "{text}");
        }
        assert!(filter("mode=both").unwrap_err().to_string().contains("global-job"));
    }
}
