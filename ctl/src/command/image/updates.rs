//! Implements `ctl image updates`.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use shoal_docker::object;
use shoal_proto::spec::image_name::short_digest;
use shoal_proto::v1::{
    ApplyImageUpdateRequest, CheckImageUpdatesRequest, ImageUpdate, ImageUpdateState,
    ListImageUpdatesRequest,
};

use crate::cli::accept::AcceptFlag;
use crate::cli::timeout::TimeoutFlag;
use crate::client::Client;
use crate::ui::consent::with_consent;
use crate::ui::listing::{ListArgs, Row, Table};
use crate::ui::rollout_progress::{WaitOptions, watch_rollout};
use crate::ui::{output, time};

const TABLE: Table<'_> = Table {
    headers: &[
        ("Service", "SERVICE"),
        ("Image", "IMAGE"),
        ("Mode", "MODE"),
        ("Current", "CURRENT"),
        ("New", "NEW"),
        ("State", "STATE"),
        ("Details", "DETAILS"),
    ],
    shown: &["Service", "Image", "Mode", "Current", "New", "State", "Details"],
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List the services that follow their image tags
    #[command(visible_alias = "list")]
    Ls(Selection),
    /// Check the registries for new images now
    ///
    /// Services in the mode auto are then updated if their schedule allows it. Exits with 1 if a
    /// check fails.
    Check(Selection),
    /// Update a service to its tag's latest image, and roll back if that fails
    ///
    /// The other services of the stack that follow the same tag are updated too, regardless of
    /// their modes and schedules.
    Apply(Apply),
}

/// Options for `ctl image updates ls` and `check`.
#[derive(Debug, Args)]
pub(crate) struct Selection {
    /// Stack name [default: all stacks]
    stack: Option<String>,
    #[command(flatten)]
    list: ListArgs,
}

/// Options for `ctl image updates apply`.
#[derive(Debug, Args)]
pub(crate) struct Apply {
    /// Service name or ID
    service: String,
    /// Use the image even if it is rejected
    #[arg(long)]
    retry: bool,
    /// Exit immediately instead of waiting for the result
    #[arg(short, long)]
    detach: bool,
    #[command(flatten)]
    timeout: TimeoutFlag,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    #[command(flatten)]
    accept: AcceptFlag,
}

pub(super) async fn run(client: &mut Client, command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Ls(Selection { stack, list }) => {
            let request = ListImageUpdatesRequest { stack: stack.unwrap_or_default() };
            print(&list, &client.stacks.list_image_updates(request).await?.into_inner().updates)?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Check(Selection { stack, list }) => {
            let request = CheckImageUpdatesRequest { stack: stack.unwrap_or_default() };
            let updates = client.stacks.check_image_updates(request).await?.into_inner().updates;
            print(&list, &updates)?;
            let has_failed = updates.iter().any(|update| update.state() == ImageUpdateState::Error);
            Ok(if has_failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
        }
        Command::Apply(args) => apply(client, args).await,
    }
}

async fn apply(client: &mut Client, args: Apply) -> anyhow::Result<ExitCode> {
    let Apply { service, retry, detach, timeout, quiet, accept } = args;
    let request =
        ApplyImageUpdateRequest { service: service.clone(), digest: String::new(), retry };
    let mut consent = accept.consent();
    let applied = with_consent(client, &mut consent, async |client| {
        client.stacks.apply_image_update(request.clone()).await
    })
    .await?;
    let Some(deployed) = applied.into_inner().deployed else {
        output::line(format!("Service {service} is up to date"))?;
        return Ok(ExitCode::SUCCESS);
    };

    output::warnings(&deployed.warnings);
    for name in &deployed.updated {
        output::line(format!("Updating service {name}"))?;
    }
    if detach {
        return Ok(ExitCode::SUCCESS);
    }

    // The leader times the rollout.
    let options = WaitOptions { quiet, ..WaitOptions::default() };
    timeout.limit(watch_rollout(client, deployed.awaited, deployed.stack.as_ref(), options)).await
}

fn print(list: &ListArgs, updates: &[ImageUpdate]) -> anyhow::Result<()> {
    let rows: Vec<Row> = updates.iter().map(row).collect();
    list.print(TABLE, &rows, updates)?;
    if updates.is_empty() {
        output::note("No service follows its tag. Set x-shoal-image-update in a compose file.");
    }
    Ok(())
}

fn row(update: &ImageUpdate) -> Row {
    let details = match (update.message.as_str(), &update.next_window) {
        ("", Some(start)) => format!("next window {}", time::relative(start)),
        (message, _) => message.to_owned(),
    };
    let fields = object! {
        "Service": &update.service,
        "Image": &update.tag,
        "Mode": update.policy.as_ref().map(|policy| policy.mode().name()).unwrap_or_default(),
        "Current": short_digest(&update.current_digest),
        "New": short_digest(&update.new_digest),
        "State": update.state().name(),
        "Details": details,
    };
    Row::new(update.service.clone(), fields)
}
