//! `ctl backup check`: reads backup repositories to find damage.

use std::process::ExitCode;

use clap::Args;
use shoal_proto::v1::{BackupSource, CheckBackupsRequest, ListBackupChecksRequest};

use crate::cli::report_format::ReportFormat;
use crate::client::Client;
use crate::ui::output;

/// Options for `ctl backup check`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  ctl backup check\n  ctl backup check --read-all shop_data")]
pub(crate) struct Check {
    /// Volume names, or _cluster for the cluster state and images [default: all that have backups]
    #[arg(value_name = "VOLUME")]
    volumes: Vec<String>,
    /// Read all data instead of a random sample of 256 MiB per repository
    #[arg(long)]
    read_all: bool,
    /// Instead of checking, clear the alert about snapshots that have vanished
    #[arg(long, requires = "volumes", conflicts_with_all = ["read_all", "format"])]
    acknowledge_loss: bool,
    #[command(flatten)]
    format: ReportFormat,
}

pub(super) async fn run(mut client: Client, args: Check) -> anyhow::Result<ExitCode> {
    if args.acknowledge_loss {
        return acknowledge_loss(client, args.volumes).await;
    }

    let mut names = args.volumes;
    if names.is_empty() {
        let listed = client.control.list_backup_checks(ListBackupChecksRequest {}).await?;
        names.extend(listed.into_inner().checks.into_keys());
        anyhow::ensure!(!names.is_empty(), "this cluster has no backups to check");
    }

    let mut is_intact = true;
    let mut results = Vec::new();
    for name in names {
        let source = Some(BackupSource { volume: name.clone(), ..BackupSource::default() });
        let request =
            CheckBackupsRequest { source, read_all: args.read_all, acknowledge_loss: false };
        let problem = match client.control.check_backups(request).await {
            Ok(response) if response.get_ref().damage.is_empty() => None,
            Ok(response) => Some(format!("damaged: {}", response.get_ref().damage)),
            Err(status) => Some(format!("cannot be checked: {}", status.message())),
        };
        is_intact &= problem.is_none();
        if args.format.is_json() {
            results.push(serde_json::json!({ "volume": name, "problem": problem }));
        } else {
            let result = problem.as_deref().unwrap_or("no damage found");
            output::line(format_args!("{name}: {result}"))?;
        }
    }

    if args.format.is_json() {
        output::document(&serde_json::Value::Array(results))?;
    }
    Ok(if is_intact { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn acknowledge_loss(mut client: Client, names: Vec<String>) -> anyhow::Result<ExitCode> {
    for name in names {
        let source = Some(BackupSource { volume: name.clone(), ..BackupSource::default() });
        let request = CheckBackupsRequest { source, read_all: false, acknowledge_loss: true };
        client.control.check_backups(request).await?;
        output::line(format_args!("{name}: loss acknowledged"))?;
    }
    Ok(ExitCode::SUCCESS)
}
