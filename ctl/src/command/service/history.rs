//! Implements `ctl service history`, which lists a service's revisions.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use clap::Args;
use serde_json::Value;
use shoal_docker::object;
use shoal_proto::api::json;
use shoal_proto::v1::{
    GetServiceRequest, PayloadKind, PayloadReference, ServiceRevision, ServiceSpec,
};

use crate::client::Client;
use crate::command::Listing;
use crate::ui::listing::{Row, Table};
use crate::ui::{output, time};

/// Maximum width of the CHANGES column.
const MAX_CHANGES_WIDTH: usize = 60;

/// Path of the replica count, which is left out of diffs because a rollback does not restore it.
const REPLICAS: &str = "mode.replicated.replicas";

/// Show a service's revisions, newest first.
#[derive(Debug, Args)]
#[command(
    after_help = "The current revision is marked with *. \"ctl service rollback --to REVISION\" restores \
         a revision. \"ctl service ps\" shows these numbers; STACK REVISION is the \
         number in \"ctl stack history\".\n\
         \n\
         Examples:\n  ctl service history web\n  ctl service history --format json web"
)]
pub(crate) struct History {
    /// Service name or ID
    service: String,
    #[command(flatten)]
    listing: Listing,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
}

pub(super) async fn run(client: &mut Client, args: History) -> anyhow::Result<ExitCode> {
    let request = GetServiceRequest { service: args.service };
    let service = client.control.get_service(request).await?.into_inner().service;
    let revisions = service.unwrap_or_default().revisions;
    let mut rows = Vec::new();
    let mut before = None;
    for revision in &revisions {
        let is_newest = Some(revision.number) == revisions.last().map(|newest| newest.number);
        rows.push(row(revision, before, args.no_trunc, is_newest));
        before = revision.spec.as_ref();
    }
    rows.reverse();

    let mut shown = TABLE.shown.to_vec();
    if revisions.iter().any(|revision| revision.stack_revision != 0) {
        shown.push("StackRevision");
    }
    if revisions.iter().any(|revision| revision.commit.is_some()) {
        shown.extend(["Commit", "CommitAuthor", "Subject"]);
    }
    args.listing.print(Table { shown: &shown, ..TABLE }, &rows, revisions.iter().rev())?;
    Ok(ExitCode::SUCCESS)
}

const TABLE: Table<'_> = Table {
    headers: &[
        ("Revision", "REVISION"),
        ("CreatedSince", "CREATED"),
        ("Author", "BY"),
        ("Origin", "ORIGIN"),
        ("Image", "IMAGE"),
        ("Changes", "CHANGES"),
        ("StackRevision", "STACK REVISION"),
        ("Commit", "COMMIT"),
        ("CommitAuthor", "AUTHOR"),
        ("Subject", "SUBJECT"),
    ],
    shown: &["Revision", "CreatedSince", "Author", "Origin", "Image", "Changes"],
};

fn row(
    revision: &ServiceRevision,
    before: Option<&ServiceSpec>,
    no_trunc: bool,
    is_newest: bool,
) -> Row {
    let spec = revision.spec();
    let changes = match before {
        Some(before) => changes(before, spec).join(", "),
        None => String::new(),
    };
    let number = revision.number.to_string();
    let commit = revision.commit.clone().unwrap_or_default();
    let stack_revision = Some(revision.stack_revision).filter(|number| *number != 0);
    let fields = object! {
        "Revision": if is_newest { format!("{number} *") } else { number.clone() },
        "CreatedSince": time::ago(revision.created_at.as_ref()),
        "Author": &revision.user,
        "Origin": &revision.origin,
        "StackRevision": stack_revision.map(|number| number.to_string()).unwrap_or_default(),
        "Commit": commit.short_id(),
        "CommitID": &commit.id,
        "CommitAuthor": &commit.author,
        "Subject": &commit.subject,
        "Image": image(spec.task().container().image.clone(), no_trunc),
        "Changes": if no_trunc { changes } else { output::truncate(&changes, MAX_CHANGES_WIDTH) },
    };
    Row::new(number, fields)
}

/// Formats an image with a short digest, because two revisions may differ only in the digest.
fn image(name: String, no_trunc: bool) -> String {
    if no_trunc { name } else { output::short_image(&name) }
}

/// Returns the JSON paths of the changed fields, without the `task.` and `container.` prefixes.
fn changes(old: &ServiceSpec, new: &ServiceSpec) -> Vec<String> {
    let (mut old, mut new) = (old.clone(), new.clone());
    let payloads = payload_changes(&take_payloads(&mut old), &take_payloads(&mut new));
    let mut paths = Vec::new();
    collect_diff("", &json::value(&old), &json::value(&new), &mut paths);
    paths.retain(|path| path != REPLICAS);
    let short = |path: String| match path.strip_prefix("task.") {
        Some(rest) => rest.strip_prefix("container.").unwrap_or(rest).to_owned(),
        None => path,
    };
    paths.into_iter().map(short).chain(payloads).collect()
}

/// Payload references, grouped by the name under which the user knows them.
type Payloads = BTreeMap<String, Vec<PayloadReference>>;

/// Removes the secrets, configs and project files from `spec` and returns them.
fn take_payloads(spec: &mut ServiceSpec) -> Payloads {
    let container = spec.task.as_mut().and_then(|task| task.container.as_mut());
    let mut payloads = Payloads::new();
    for payload in container.into_iter().flat_map(|container| container.payloads.drain(..)) {
        let name = match payload.kind() {
            // Project files are named by their digest, so show the mount point's file name.
            PayloadKind::Files => {
                payload.target.rsplit('/').find(|part| !part.is_empty()).unwrap_or("/").to_owned()
            }
            kind => format!("{kind} {}", payload.name),
        };
        payloads.entry(name).or_default().push(payload);
    }
    payloads
}

/// Describes each difference, for example `nginx.conf changed` or `secret token added`.
fn payload_changes(old: &Payloads, new: &Payloads) -> Vec<String> {
    let names: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    let describe = |name: &String| match (old.get(name), new.get(name)) {
        (None, _) => Some(format!("{name} added")),
        (_, None) => Some(format!("{name} removed")),
        (old, new) => (old != new).then(|| format!("{name} changed")),
    };
    names.into_iter().filter_map(describe).collect()
}

fn collect_diff(path: &str, old: &Value, new: &Value, paths: &mut Vec<String>) {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            let keys: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
            for key in keys {
                let path = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
                let of = |object: &serde_json::Map<String, Value>| {
                    object.get(key).cloned().unwrap_or_default()
                };
                collect_diff(&path, &of(old), &of(new), paths);
            }
        }
        (old, new) if old != new => paths.push(path.to_owned()),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::service_mode::Mode;
    use shoal_proto::v1::{ContainerLimits, ContainerSpec, ReplicatedMode, ServiceMode, TaskSpec};

    use super::*;

    fn spec(image: &str, memory: i64, replicas: u64) -> ServiceSpec {
        let limits = ContainerLimits { memory_bytes: memory, ..ContainerLimits::default() };
        let container = ContainerSpec {
            image: image.to_owned(),
            limits: Some(limits),
            ..ContainerSpec::default()
        };
        let mode = Mode::Replicated(ReplicatedMode { replicas });
        ServiceSpec {
            mode: Some(ServiceMode { mode: Some(mode) }),
            task: Some(TaskSpec { container: Some(container), ..TaskSpec::default() }),
            ..ServiceSpec::default()
        }
    }

    #[test]
    fn changes_are_named_by_their_fields() {
        let before = spec("web:1", 0, 1);
        assert_eq!(changes(&before, &spec("web:1", 0, 5)), Vec::<String>::new());
        let mut after = spec("web:2", 5, 1);
        after.labels.insert("team".to_owned(), "a".to_owned());
        let names = changes(&before, &after);
        assert_eq!(names, ["labels", "image", "limits.memoryBytes"]);
    }

    #[test]
    fn changed_payloads_are_listed_by_name() {
        let with = |kind: PayloadKind, name: &str| {
            let mut spec = spec("web:1", 0, 1);
            let container = spec.task.get_or_insert_default().container.get_or_insert_default();
            container.payloads.push(PayloadReference {
                kind: kind.into(),
                name: name.to_owned(),
                target: "/etc/nginx.conf".to_owned(),
                ..PayloadReference::default()
            });
            spec
        };
        let before = with(PayloadKind::Files, "1a");
        assert!(changes(&before, &before).is_empty());
        assert_eq!(changes(&before, &with(PayloadKind::Files, "2b")), ["nginx.conf changed"]);
        assert_eq!(
            changes(&before, &with(PayloadKind::Config, "site")),
            ["config site added", "nginx.conf removed"]
        );
    }
}
