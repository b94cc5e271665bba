//! `ctl notify`: manages the destinations of alerts.

pub(super) mod silence;

use std::io::IsTerminal;
use std::process::ExitCode;

use anyhow::Context;
use clap::{Args, Subcommand, ValueEnum};
use shoal_docker::object;
use shoal_proto::ProtoDuration;
use shoal_proto::v1::{
    AlertSeverity, CreateNotifierRequest, GetClusterStatusRequest, ListNotifiersRequest, Notifier,
    NotifierKind, NotifierOptions, RemoveNotifierRequest, RemoveSilenceRequest,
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
        ("Sends", "SENDS"),
        ("Output", "OUTPUT"),
        ("Pending", "PENDING"),
        ("LastSent", "LAST SENT"),
        ("Error", "ERROR"),
    ],
    shown: &["Name", "Type", "Endpoint", "Sends", "Output", "Pending", "LastSent", "Error"],
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Send alerts to email, Slack, ntfy or a webhook, or heartbeats to a monitor
    #[command(visible_alias = "create")]
    Add(Add),
    /// List notifiers and their delivery errors
    #[command(visible_alias = "list")]
    Ls(ListArgs),
    /// Remove notifiers
    #[command(visible_alias = "remove")]
    Rm(Names),
    /// Send a test message
    Test(Names),
    /// Hold back new notifications for some time, and print the silence's ID
    Silence(silence::Create),
    /// List the silences in effect
    Silences(ListArgs),
    /// End silences early
    Unsilence {
        /// Silence IDs
        #[arg(required = true, value_name = "SILENCE")]
        ids: Vec<String>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Add {
    /// Name of the notifier
    name: String,
    /// HTTP(S) URL, smtp[s]://USER:PASSWORD@HOST[:PORT] for email, or - to read it from stdin. It
    /// is stored like a secret
    #[arg(default_value = "-")]
    url: String,
    /// Message format [default: email for SMTP, slack for hooks.slack.com, ntfy for ntfy.*, else
    /// webhook]
    #[arg(long = "type", value_name = "TYPE")]
    kind: Option<Kind>,
    /// Include errors that can quote the output of health checks, hooks and dump commands
    #[arg(long)]
    include_output: bool,
    /// Only send messages about these stacks; see also --include-cluster
    #[arg(long = "stack", value_name = "STACK", value_delimiter = ',')]
    stacks: Vec<String>,
    /// With --stack, also send the alerts that belong to no stack, such as those of nodes
    #[arg(long, requires = "stacks")]
    include_cluster: bool,
    /// Only send alerts of at least this severity [default: warning]
    #[arg(long)]
    severity: Option<Severity>,
    /// Also send the result of each stack deploy and rollback
    #[arg(long)]
    deploys: bool,
    /// Recipient of email; repeat for several
    #[arg(long, value_name = "ADDRESS")]
    to: Vec<String>,
    /// Sender of email [default: the URL's user if it is an address, else the first recipient]
    #[arg(long, value_name = "ADDRESS")]
    from: Option<String>,
    /// Time between the requests of --type heartbeat [default: 1m]
    #[arg(long, value_name = "TIME", value_parser = super::cluster::time)]
    interval: Option<ProtoDuration>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Severity {
    Warning,
    Critical,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Kind {
    Webhook,
    Slack,
    Ntfy,
    Email,
    Heartbeat,
}

#[derive(Debug, Args)]
pub(crate) struct Names {
    /// Notifier names
    #[arg(required = true, value_name = "NOTIFIER")]
    names: Vec<String>,
}

pub(super) async fn run(client: &Client, command: Command) -> anyhow::Result<ExitCode> {
    let mut alerts = client.alerts.clone();
    let mut outcome = Batch::new();

    match command {
        Command::Add(args) => {
            let created = alerts.create_notifier(args.into_request()?).await?.into_inner();
            for stack in created.unknown_stacks {
                output::warnings(&[format!(
                    "stack {stack} does not exist yet; check its spelling"
                )]);
            }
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
        Command::Silence(args) => {
            let created = alerts.create_silence(args.into_request()).await?.into_inner();
            output::line(created.silence.unwrap_or_default().id)?;
        }
        Command::Silences(args) => {
            let status = alerts.get_cluster_status(GetClusterStatusRequest {}).await?.into_inner();
            let rows: Vec<Row> = status.silences.iter().map(silence::row).collect();
            args.print(silence::TABLE, &rows, &status.silences)?;
        }
        Command::Unsilence { ids } => {
            for id in ids {
                let request = RemoveSilenceRequest { id: id.clone() };
                outcome.add(alerts.remove_silence(request).await, |_| id)?;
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
            Some(Kind::Email) => NotifierKind::Email,
            Some(Kind::Heartbeat) => NotifierKind::Heartbeat,
        };
        let min_severity = match self.severity {
            None => AlertSeverity::Unspecified,
            Some(Severity::Warning) => AlertSeverity::Warning,
            Some(Severity::Critical) => AlertSeverity::Critical,
        };

        let options = NotifierOptions {
            stacks: self.stacks,
            include_cluster: self.include_cluster,
            min_severity: min_severity.into(),
            deploys: self.deploys,
            email_from: self.from.unwrap_or_default(),
            email_to: self.to,
            heartbeat_interval: self.interval,
        };
        Ok(CreateNotifierRequest {
            name: self.name,
            kind: kind.into(),
            url: url.trim().to_owned(),
            include_output: self.include_output,
            options: Some(options),
        })
    }
}

/// Describes what a notifier sends, such as "critical alerts of shop to ops@example.com".
fn sends(options: &NotifierOptions) -> String {
    if let Some(interval) = options.heartbeat_interval {
        return format!("a request every {interval}");
    }
    let list = |prefix: &str, items: &[String]| match items {
        [] => String::new(),
        _ => format!(" {prefix} {}", items.join(", ")),
    };
    let severity =
        if options.min_severity() == AlertSeverity::Critical { "critical" } else { "all" };
    let deploys = if options.deploys { " and deploys" } else { "" };
    let (stacks, recipients) = (list("of", &options.stacks), list("to", &options.email_to));
    let cluster =
        if options.include_cluster && !stacks.is_empty() { " and the cluster" } else { "" };
    format!("{severity} alerts{deploys}{stacks}{cluster}{recipients}")
}

fn row(notifier: &Notifier) -> Row {
    let fields = object! {
        "Name": &notifier.name,
        "Type": notifier.kind().name(),
        "Endpoint": &notifier.origin,
        "Sends": sends(&notifier.options.clone().unwrap_or_default()),
        "Output": if notifier.include_output { "included" } else { "omitted" },
        "Pending": notifier.pending.to_string(),
        "LastSent": time::ago(notifier.delivered_at.as_ref()),
        "Error": &notifier.error,
    };
    Row::new(&notifier.name, fields)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        add: Add,
    }

    #[test]
    fn listing_describes_the_filters() {
        for (flags, expected) in [
            ("--severity critical", Some("critical alerts")),
            ("--stack shop,blog", Some("all alerts of shop, blog")),
            ("--stack shop --include-cluster", Some("all alerts of shop and the cluster")),
            ("--include-cluster", None),
        ] {
            let words = ["add", "ops", "https://hook.test"].into_iter().chain(flags.split(' '));
            let request = Line::try_parse_from(words).ok().map(|line| line.add.into_request());
            let described = request.map(|request| sends(&request.unwrap().options.unwrap()));
            assert_eq!(described.as_deref(), expected, "{flags}");
        }
    }
}
