//! Implements `ctl operation`, and the operations in `ctl status`.

use std::process::ExitCode;
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use shoal_docker::object;
use shoal_proto::ByteSize;
use shoal_proto::v1::{
    CancelOperationRequest, GetStackRequest, Operation, OperationKind, VolumeOperationRequest,
};
use tokio::time::{Instant, timeout_at};

use crate::client::Client;
use crate::ui::batch_errors::Batch;
use crate::ui::listing::{ListArgs, Row, Table};
use crate::ui::{output, time, waits};

/// Time for which a list waits for the byte counts of all nodes together.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(2);

const TABLE: Table<'_> = Table {
    headers: &[
        ("ID", "ID"),
        ("Operation", "OPERATION"),
        ("Author", "AUTHOR"),
        ("Age", "AGE"),
        ("Progress", "PROGRESS"),
        ("WaitingFor", "WAITING FOR"),
        ("Kind", "KIND"),
        ("Stacks", "STACKS"),
        ("StartedAt", "STARTED AT"),
    ],
    shown: &["ID", "Operation", "Author", "Age", "Progress", "WaitingFor"],
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List the operations that are running or waiting, oldest first
    #[command(
        visible_alias = "list",
        after_help = "Examples:\n  ctl operation ls\n  ctl operation ls shop"
    )]
    Ls(List),
    /// Cancel operations, and show the state in which they leave their stacks
    ///
    /// Canceling an operation needs the right to start it. A canceled migration may leave the data
    /// partly migrated. A restore or a move cannot be canceled after it has committed.
    #[command(after_help = "Examples:\n  ctl operation cancel deploy-shop-12")]
    Cancel(Cancel),
}

/// Options for `ctl operation ls`.
#[derive(Debug, Args)]
pub(crate) struct List {
    /// List only the operations of this stack
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    stack: Option<String>,
    #[command(flatten)]
    ids: ListArgs,
}

/// Options for `ctl operation cancel`.
#[derive(Debug, Args)]
pub(crate) struct Cancel {
    /// Operation IDs, as "ctl operation ls" shows them
    #[arg(required = true, value_name = "OPERATION", value_parser = NonEmptyStringValueParser::new())]
    operations: Vec<String>,
}

pub(super) async fn run(client: &mut Client, command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Ls(args) => list(client, args).await,
        Command::Cancel(args) => cancel(client, args).await,
    }
}

async fn list(client: &Client, args: List) -> anyhow::Result<ExitCode> {
    let stack = args.stack.unwrap_or_default();
    let mut operations = waits::operations(client, &stack).await?;
    if operations.is_empty() && !stack.is_empty() {
        // Fails for an unknown name. A sync or a restore is listed before it has created its stack.
        client.stacks.clone().get_stack(GetStackRequest { stack }).await?;
    }

    if !args.ids.quiet {
        add_copied_bytes(client, &mut operations).await;
    }

    let rows: Vec<Row> = operations.iter().map(row).collect();
    args.ids.print(TABLE, &rows, &operations)?;
    Ok(ExitCode::SUCCESS)
}

async fn cancel(client: &mut Client, args: Cancel) -> anyhow::Result<ExitCode> {
    let mut batch = Batch::new();
    for id in args.operations {
        let response = client.stacks.cancel_operation(CancelOperationRequest { id }).await;
        let Some(response) = batch.value(response) else { continue };

        let canceled = response.into_inner();
        output::line(format!("Canceled {}", canceled.operation.unwrap_or_default().title()))?;
        for note in &canceled.notes {
            output::line(format!("  {}", output::capitalized(note)))?;
        }
    }
    Ok(batch.code)
}

/// Adds the copied bytes to the progress of transfers. Only their nodes count them.
async fn add_copied_bytes(client: &Client, operations: &mut [Operation]) {
    use OperationKind::{Conversion, Import, Move};

    let deadline = Instant::now() + PROGRESS_TIMEOUT;
    for operation in operations {
        let is_transfer = matches!(operation.kind(), Move | Conversion | Import);
        if !is_transfer || operation.volume_operation_id.is_empty() {
            continue;
        }

        let operation_id = operation.volume_operation_id.clone();
        let mut node = client.for_node(&operation.node_id);
        let call = node.volumes.get_volume_progress(VolumeOperationRequest { operation_id });
        let Ok(Ok(progress)) = timeout_at(deadline, call).await else { continue };
        let bytes = progress.into_inner().bytes;
        if bytes > 0 {
            operation.progress = format!("{} ({})", operation.progress, ByteSize(bytes));
        }
    }
}

fn row(operation: &Operation) -> Row {
    let fields = object! {
        "ID": &operation.id,
        "Operation": format!("{} of {}", operation.kind(), operation.subject),
        "Author": &operation.author,
        "Age": operation.started_at.as_ref().map(time::age).unwrap_or_default(),
        "Progress": &operation.progress,
        "WaitingFor": &operation.waiting_for,
        "Kind": operation.kind().to_string(),
        "Stacks": operation.stacks.join(","),
        "StartedAt": time::format_go(operation.started_at.as_ref()),
    };
    Row::new(operation.id.clone(), fields)
}

/// Returns the operations for `ctl status`, or none if the leader cannot list them.
pub(super) async fn for_status(client: &Client) -> Vec<Operation> {
    let mut operations = waits::known_operations(client, "").await;
    add_copied_bytes(client, &mut operations).await;
    operations
}

/// Prints the section of `ctl status`, unless there are no operations.
pub(super) fn print_status(operations: &[Operation]) -> anyhow::Result<()> {
    if operations.is_empty() {
        return Ok(());
    }
    output::line(format!("Operations: {} in progress", operations.len()))?;
    for operation in operations {
        output::line(format!("           {}", summary(operation)))?;
    }
    Ok(())
}

fn summary(operation: &Operation) -> String {
    let mut parts = vec![operation.title()];
    if let Some(started_at) = &operation.started_at {
        parts.push(format!("started {}", time::ago(Some(started_at)).to_lowercase()));
    }
    if !operation.progress.is_empty() {
        parts.push(operation.progress.clone());
    }
    if !operation.waiting_for.is_empty() {
        parts.push(format!("waiting for {}", operation.waiting_for));
    }
    format!("{}: {}", operation.id, parts.join(", "))
}
