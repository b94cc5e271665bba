//! `ctl notify`: manages the destinations of alerts.

use std::io::IsTerminal;
use std::process::ExitCode;

use anyhow::Context;
use clap::{Args, Subcommand, ValueEnum};
use shoal_docker::object;
use shoal_proto::v1::alerts_client::AlertsClient;
use shoal_proto::v1::{
    CreateNotifierRequest, ListNotifiersRequest, Notifier, NotifierKind, RemoveNotifierRequest,
    TestNotifierRequest,
};

use crate::client::Client;
use crate::ui::batch_errors::Batch;
use crate::ui::listing::{ListArgs, Row, Table};
use crate::ui::{output, time};

const TABLE: Table<'static> = Table {
    headers: &[
        ("Name", "NAME"),
        ("Type", "TYPE"),
        ("Endpoint", "ENDPOINT"),
        ("Output", "OUTPUT"),
        ("Pending", "PENDING"),
        ("LastSent", "LAST SENT"),
        ("Error", "ERROR"),
    ],
    shown: &["Name", "Type", "Endpoint", "Output", "Pending", "LastSent", "Error"],
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Send alerts to a webhook, Slack or ntfy
    Add(Add),
    /// List notifiers and their delivery errors
    #[command(visible_alias = "list")]
    Ls(ListArgs),
    /// Remove notifiers
    #[command(visible_alias = "remove")]
    Rm(Names),
    /// Send a test message
    Test(Names),
}

#[derive(Debug, Args)]
pub(crate) struct Add {
    /// Name of the notifier
    name: String,
    /// URL to post to, or - to read it from stdin. It is stored like a secret
    #[arg(default_value = "-")]
    url: String,
    /// Message format [default: slack for hooks.slack.com, ntfy for ntfy.*, else webhook]
    #[arg(long = "type", value_name = "TYPE")]
    kind: Option<Kind>,
    /// Include errors that can quote the output of health checks, hooks and dump commands
    #[arg(long)]
    include_output: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Kind {
    Webhook,
    Slack,
    Ntfy,
}

#[derive(Debug, Args)]
pub(crate) struct Names {
    /// Notifier names
    #[arg(required = true, value_name = "NOTIFIER")]
    names: Vec<String>,
}

pub(super) async fn run(client: &Client, command: Command) -> anyhow::Result<ExitCode> {
    let mut alerts = AlertsClient::new(client.transport());
    let mut outcome = Batch::new();
    match command {
        Command::Add(args) => {
            let created = alerts.create_notifier(args.into_request()?).await?.into_inner();
            output::line(created.notifier.unwrap_or_default().name)?;
        }
        Command::Ls(args) => {
            let listed = alerts.list_notifiers(ListNotifiersRequest {}).await?.into_inner();
            let rows: Vec<Row> = listed.notifiers.iter().map(row).collect();
            args.print(TABLE, &rows, &listed.notifiers)?;
        }
        Command::Rm(args) => {
            for name in args.names {
                let request = RemoveNotifierRequest { name: name.clone() };
                outcome.add(alerts.remove_notifier(request).await, |_| name)?;
            }
        }
        Command::Test(args) => {
            for name in args.names {
                let sent = alerts.test_notifier(TestNotifierRequest { name: name.clone() }).await;
                outcome.add(sent, |_| format!("{name}: test message delivered"))?;
            }
        }
    }
    Ok(outcome.code)
}

impl Add {
    fn into_request(self) -> anyhow::Result<CreateNotifierRequest> {
        let mut url = self.url;
        if url == "-" {
            if std::io::stdin().is_terminal() {
                output::prompt("URL: ")?;
            }
            url.clear();
            std::io::stdin().read_line(&mut url).context("cannot read the URL from stdin")?;
        }
        let kind = match self.kind {
            None => NotifierKind::Unspecified,
            Some(Kind::Webhook) => NotifierKind::Webhook,
            Some(Kind::Slack) => NotifierKind::Slack,
            Some(Kind::Ntfy) => NotifierKind::Ntfy,
        };
        Ok(CreateNotifierRequest {
            name: self.name,
            kind: kind.into(),
            url: url.trim().to_owned(),
            include_output: self.include_output,
        })
    }
}

fn row(notifier: &Notifier) -> Row {
    let fields = object! {
        "Name": &notifier.name,
        "Type": notifier.kind().name(),
        "Endpoint": &notifier.origin,
        "Output": if notifier.include_output { "included" } else { "omitted" },
        "Pending": notifier.pending.to_string(),
        "LastSent": time::ago(notifier.delivered_at.as_ref()),
        "Error": &notifier.error,
    };
    Row::new(&notifier.name, fields)
}
