//! Implements `ctl backup ls`.

use std::process::ExitCode;

use clap::Args;
use shoal_docker::object;
use shoal_proto::ByteSize;
use shoal_proto::v1::{BackupSummary, ListBackupsRequest};

use super::run::runs;
use crate::cli::known_names;
use crate::client::Client;
use crate::ui::listing::{ListArgs, Row, Table};
use crate::ui::{output, time};

const TABLE: Table<'_> = Table {
    headers: &[
        ("ID", "BACKUP"),
        ("CreatedAt", "CREATED AT"),
        ("Scope", "SCOPE"),
        ("Volumes", "VOLUMES"),
        ("Size", "SIZE"),
        ("Owner", "OWNER"),
        ("Status", "STATUS"),
        ("Reason", "REASON"),
        ("Stacks", "STACKS"),
        ("Snapshot", "SNAPSHOT"),
    ],
    shown: &["ID", "CreatedAt", "Scope", "Volumes", "Size", "Owner", "Status"],
};

/// Options for `ctl backup ls`.
#[derive(Debug, Args)]
pub(crate) struct List {
    /// List only the backups from which this stack can be restored
    stack: Option<String>,
    #[command(flatten)]
    ids: ListArgs,
}

impl List {
    pub(super) async fn run(self, client: &Client) -> anyhow::Result<ExitCode> {
        let request = ListBackupsRequest { stack: self.stack.unwrap_or_default() };
        let listed = runs(client).list_backups(request.clone()).await?.into_inner();
        if listed.backups.is_empty() {
            known_names::require_stack(client, &request.stack).await?;
        }

        let rows: Vec<Row> = listed.backups.iter().map(row).collect();
        self.ids.print(TABLE, &rows, &listed.backups)?;
        if let Some(backup) = listed.backups.iter().rfind(|backup| !backup.reasons.is_empty()) {
            let id = output::short(&backup.id, false);
            output::note(format_args!("Backup {id} is incomplete: {}", reason(backup)));
        }
        for run in listed.running {
            let id = output::short(&run.id, false);
            let age = time::ago(run.started_at.as_ref()).to_lowercase();
            let scope = scope(&run.stack);
            output::note(format_args!("Backup {id} ({scope}) started {age} and is in progress"));
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn scope(stack: &str) -> String {
    if stack.is_empty() { "cluster".to_owned() } else { format!("stack {stack}") }
}

fn reason(backup: &BackupSummary) -> String {
    let reasons: Vec<&str> = backup.reasons.values().map(String::as_str).collect();
    output::sanitize(reasons.join("; "))
}

fn row(backup: &BackupSummary) -> Row {
    let id = output::short(&backup.id, false);
    let owner = match backup.foreign {
        true => output::short(&backup.instance, false),
        false => "this cluster".to_owned(),
    };
    let status = match (backup.incomplete, &backup.incomplete_stacks[..]) {
        (false, _) => "complete".to_owned(),
        (true, []) => "incomplete".to_owned(),
        (true, stacks) => format!("incomplete ({})", stacks.join(", ")),
    };
    let status = backup.doubt().mark().map_or(status, str::to_owned);
    let fields = object! {
        "ID": &id,
        "CreatedAt": time::format_go(backup.created_at.as_ref()),
        "Scope": scope(&backup.stack),
        "Volumes": backup.volumes.to_string(),
        "Size": ByteSize(backup.size_bytes).to_string(),
        "Owner": owner,
        "Status": status,
        "Reason": reason(backup),
        "Stacks": backup.stacks.join(","),
        "Snapshot": format!("{:.8}", backup.snapshot_id),
    };
    Row::new(id, fields)
}
