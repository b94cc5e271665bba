//! Lists and inspects secrets and configs.

use std::process::ExitCode;

use clap::Args;
use shoal_docker::filter::{Filter, FilterError, has_label, passes_filters};
use shoal_docker::object;
use shoal_proto::v1::{
    ListConfigsRequest, ListSecretsRequest, PayloadKind, PayloadSpec, PayloadSummary,
};
use shoal_proto::{ByteSize, Timestamp};

use crate::client::Client;
use crate::command::ListArgs;
use crate::command::inspect::{self, FormatArgs};
use crate::ui::batch_errors::Batch;
use crate::ui::listing::{Row, Table, label, labels};
use crate::ui::natural_sort::natural_key;
use crate::ui::{output, time};

/// Maximum number of services named in the USED BY column.
const MAX_LISTED_SERVICES: usize = 3;

/// Options for listing secrets or configs.
#[derive(Debug, Args)]
pub(crate) struct Ls {
    #[command(flatten)]
    ids: ListArgs,
    /// Filter output: id=PREFIX, name=PREFIX, label=NAME[=VALUE]
    #[arg(short, long, value_name = "FILTER", value_parser = filter)]
    filter: Vec<Filter>,
}

/// Options for inspecting secrets or configs.
#[derive(Debug, Args)]
pub(crate) struct Inspect {
    #[command(flatten)]
    output_format: FormatArgs,
    /// Names of the secrets or configs
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// Print the information in a human-readable format
    #[arg(long, conflicts_with = "format")]
    pretty: bool,
}

fn filter(text: &str) -> Result<Filter, FilterError> {
    Filter::parse(text, &["id", "name", "label"])
}

fn matches(filters: &[Filter], summary: &PayloadSummary) -> bool {
    let payload = summary.payload.clone().unwrap_or_default();
    let spec = payload.spec.unwrap_or_default();
    passes_filters(filters, |Filter { key, value }| match *key {
        "id" => payload.id.starts_with(value.as_str()),
        "name" => spec.name.starts_with(value.as_str()),
        _ => has_label(&spec.labels, value),
    })
}

fn spec(summary: &PayloadSummary) -> PayloadSpec {
    summary.payload.clone().unwrap_or_default().spec.unwrap_or_default()
}

pub(crate) async fn ls(
    client: &mut Client,
    kind: PayloadKind,
    args: Ls,
) -> anyhow::Result<ExitCode> {
    let mut payloads = match kind {
        PayloadKind::Config => client.list(ListConfigsRequest::default()).await?,
        _ => client.list(ListSecretsRequest::default()).await?,
    };
    payloads.retain(|summary| matches(&args.filter, summary));
    payloads.sort_by_cached_key(|summary| natural_key(&spec(summary).name));
    let rows: Vec<Row> = payloads.iter().map(row).collect();
    args.ids.print(TABLE, &rows, &payloads)?;
    Ok(ExitCode::SUCCESS)
}

const TABLE: Table<'_> = Table {
    headers: &[
        ("ID", "ID"),
        ("Name", "NAME"),
        ("Version", "VERSION"),
        ("Size", "SIZE"),
        ("UsedBy", "USED BY"),
        ("CreatedAt", "CREATED"),
        ("UpdatedAt", "UPDATED"),
        ("Labels", "LABELS"),
    ],
    shown: &["ID", "Name", "Version", "Size", "UsedBy", "CreatedAt", "UpdatedAt"],
};

fn row(summary: &PayloadSummary) -> Row {
    let payload = summary.payload.clone().unwrap_or_default();
    let meta = payload.meta.unwrap_or_default();
    let spec = payload.spec.unwrap_or_default();
    let fields = object! {
        "ID": &payload.id,
        "Name": spec.name,
        "Version": payload.number.to_string(),
        "Size": ByteSize(summary.size).to_string(),
        "UsedBy": format_used_by(&summary.services),
        "CreatedAt": time::ago(meta.created_at.as_ref()),
        "UpdatedAt": time::ago(meta.updated_at.as_ref()),
        "Labels": labels(&spec.labels),
        "Label": label(&spec.labels),
    };
    Row::new(payload.id, fields)
}

fn format_used_by(services: &[String]) -> String {
    let named = services.iter().take(MAX_LISTED_SERVICES).cloned().collect::<Vec<_>>().join(", ");
    match services.len().saturating_sub(MAX_LISTED_SERVICES) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

pub(crate) async fn inspect(
    client: &mut Client,
    kind: PayloadKind,
    args: Inspect,
) -> anyhow::Result<ExitCode> {
    if !args.pretty {
        let what = match kind {
            PayloadKind::Config => inspect::Kind::Config,
            _ => inspect::Kind::Secret,
        };
        return inspect::inspect_all(client, Some(what), args.names, &args.output_format, false)
            .await;
    }
    let mut outcome = Batch::new();
    let mut found = Vec::new();
    for name in args.names {
        found.extend(outcome.value(inspect::summary(client, kind, name).await));
    }
    for (index, summary) in found.iter().enumerate() {
        if index > 0 {
            output::line("")?;
        }
        output::lines(page(kind, summary).trim_end())?;
    }
    Ok(outcome.code)
}

fn page(kind: PayloadKind, summary: &PayloadSummary) -> String {
    let payload = summary.payload.clone().unwrap_or_default();
    let (spec, meta) = (payload.spec.unwrap_or_default(), payload.meta.unwrap_or_default());
    let labels: Vec<String> =
        spec.labels.iter().map(|(name, value)| format!(" - {name}={value}\n")).collect();
    let time = |stamp: &Option<Timestamp>| stamp.as_ref().map(time::rfc3339).unwrap_or_default();
    let mut text =
        format!("ID: {}\nName: {}\nVersion: {}\n", payload.id, spec.name, payload.number);
    text.push_str(&format!("Size: {}\n", ByteSize(summary.size)));
    if !labels.is_empty() {
        text.push_str(&format!("Labels:\n{}", labels.concat()));
    }
    if spec.is_template {
        text.push_str("Template Driver: golang\n");
    }
    if !summary.services.is_empty() {
        text.push_str(&format!("Used by: {}\n", summary.services.join(", ")));
    }
    text.push_str(&format!("Created at: {}\n", time(&meta.created_at)));
    text.push_str(&format!("Updated at: {}\n", time(&meta.updated_at)));
    if kind == PayloadKind::Config {
        text.push_str(&format!("Data:\n{}\n", String::from_utf8_lossy(&payload.data)));
    }
    text
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use shoal_proto::v1::Payload;

    use super::*;

    fn summary() -> PayloadSummary {
        let spec = PayloadSpec {
            name: "shop_app.conf".to_owned(),
            labels: BTreeMap::from([("team".to_owned(), "a".to_owned())]),
            ..PayloadSpec::default()
        };
        let payload = Payload {
            id: "p1".to_owned(),
            spec: Some(spec),
            number: 2,
            data: b"level=info".to_vec(),
            ..Payload::default()
        };
        PayloadSummary {
            payload: Some(payload),
            size: 10,
            services: vec!["shop_web".to_owned()],
            versions: 2,
        }
    }

    #[test]
    fn pretty_shows_config_data_but_not_secret_data() {
        let config = page(PayloadKind::Config, &summary());
        assert!(config.contains("Labels:\n - team=a\nUsed by: shop_web\n"), "{config}");
        assert!(config.ends_with("Data:\nlevel=info\n"), "{config}");
        assert!(!page(PayloadKind::Secret, &summary()).contains("Data"));
    }

    #[test]
    fn truncates_long_service_list() {
        let services: Vec<String> = ["a", "b", "c", "d", "e"].map(str::to_owned).to_vec();
        assert_eq!(format_used_by(&services[..3]), "a, b, c");
        assert_eq!(format_used_by(&services), "a, b, c and 2 more");
    }

    #[test]
    fn filters_match_names_and_labels() {
        let shows = |text: &str| matches(&[filter(text).unwrap()], &summary());
        assert!(
            shows("name=shop_") && shows("id=p") && shows("label=team") && shows("label=team=a")
        );
        assert!(!shows("name=app") && !shows("label=team=b"));
        assert!(filter("size=1").unwrap_err().to_string().contains("id, name, label"));
    }
}
