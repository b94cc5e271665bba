//! Implements `ctl registry user`, which manages accounts for the built-in registry.

use std::fs::File;
use std::io::Read as _;
use std::process::ExitCode;

use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use shoal_docker::object;
use shoal_proto::v1::{
    CreatePayloadRequest, ListPayloadsRequest, PayloadKind, PayloadSpec, PayloadSummary,
    RemovePayloadRequest, UpdatePayloadRequest,
};
use shoal_rpc::password;
use tonic::Code;

use crate::client::Client;
use crate::command::ListArgs;
use crate::command::login;
use crate::ui::batch_errors::Batch;
use crate::ui::listing::{Row, Table};
use crate::ui::time;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Add a registry user, or change a user's password and permissions
    #[command(
        after_help = "Examples:\n  ctl registry user add ann\n  ctl registry user add ci --password-stdin <password.txt\n  ctl registry user add reader --pull-only"
    )]
    #[command(visible_alias = "create")]
    Add(Add),
    /// List registry users
    #[command(visible_alias = "list")]
    Ls(ListArgs),
    /// Remove one or more registry users
    #[command(visible_alias = "remove")]
    Rm(Rm),
}

/// Options for `ctl registry user add`.
#[derive(Debug, Args)]
pub(crate) struct Add {
    /// Username
    name: String,
    /// Allow pulls but not pushes
    #[arg(long)]
    pull_only: bool,
    /// Read the password from standard input
    #[arg(long)]
    password_stdin: bool,
    /// Password (visible to other users on this host; prefer --password-stdin)
    #[arg(short, long, conflicts_with = "password_stdin")]
    password: Option<String>,
}

/// Options for `ctl registry user rm`.
#[derive(Debug, Args)]
pub(crate) struct Rm {
    /// Usernames
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
}

const KIND: PayloadKind = PayloadKind::RegistryUser;
/// Label that stores a user's permissions.
const PERMISSIONS_LABEL: &str = "rights";

pub(super) async fn run(client: &mut Client, command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Add(args) => add(client, args).await,
        Command::Ls(ids) => ls(client, &ids).await,
        Command::Rm(args) => rm(client, args).await,
    }
}

async fn add(client: &mut Client, args: Add) -> anyhow::Result<ExitCode> {
    let password = login::password(args.password, args.password_stdin)?;
    if password.is_empty() {
        bail!("a password is required");
    }

    let mut salt = [0; 16];
    let random = File::open("/dev/urandom").and_then(|mut source| source.read_exact(&mut salt));
    random.context("cannot read a random salt from /dev/urandom")?;
    // Only the hash is sent to the managers.
    let data = password::hash(&password, salt).into_bytes();

    let permissions = if args.pull_only { "pull" } else { "push" };
    let labels = std::iter::once((PERMISSIONS_LABEL.to_owned(), permissions.to_owned())).collect();
    let request = UpdatePayloadRequest {
        kind: KIND.into(),
        payload: args.name.clone(),
        data: Some(data.clone()),
        add_labels: labels,
        ..UpdatePayloadRequest::default()
    };
    match client.control.update_payload(request.clone()).await {
        // The user is new, and is created below.
        Err(status) if status.code() == Code::NotFound => {}
        updated => return Ok(updated.map(|_| ExitCode::SUCCESS)?),
    }

    let name = args.name;
    let labels = request.add_labels;
    let spec = PayloadSpec { kind: KIND.into(), name, labels, ..PayloadSpec::default() };
    client.control.create_payload(CreatePayloadRequest { spec: Some(spec), data }).await?;
    Ok(ExitCode::SUCCESS)
}

const TABLE: Table<'_> = Table {
    headers: &[("Name", "NAME"), ("Rights", "RIGHTS"), ("ChangedSince", "CHANGED")],
    shown: &["Name", "Rights", "ChangedSince"],
};

async fn ls(client: &mut Client, ids: &ListArgs) -> anyhow::Result<ExitCode> {
    let request = ListPayloadsRequest { kind: KIND.into(), ..Default::default() };
    let mut users = client.list(request).await?;
    users.sort_by_cached_key(|user| {
        user.payload.clone().and_then(|user| user.spec).unwrap_or_default().name
    });
    let rows: Vec<Row> = users.iter().map(row).collect();
    ids.print(TABLE, &rows, &users)?;
    Ok(ExitCode::SUCCESS)
}

fn row(user: &PayloadSummary) -> Row {
    let payload = user.payload.clone().unwrap_or_default();
    let changed = payload.meta.and_then(|meta| meta.updated_at);
    let spec = payload.spec.unwrap_or_default();
    let fields = object! {
        "Name": spec.name.clone(),
        "Rights": match spec.labels.get(PERMISSIONS_LABEL).map(String::as_str) {
            Some("push") => "pull, push",
            _ => "pull",
        },
        "ChangedSince": time::ago(changed.as_ref()),
    };
    Row::new(spec.name, fields)
}

async fn rm(client: &mut Client, args: Rm) -> anyhow::Result<ExitCode> {
    let mut outcome = Batch::new();
    for payload in args.names {
        let request = RemovePayloadRequest { kind: KIND.into(), payload };
        let removed = client.control.remove_payload(request).await;
        outcome.add(removed, |removed| removed.into_inner().name)?;
    }
    Ok(outcome.code)
}
