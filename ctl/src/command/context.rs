//! Implements `ctl context`, which manages named connections to clusters.

mod login;

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use clap::{Args, Subcommand};
use shoal_docker::object;

use super::ListArgs;
use crate::cli::connection::{ConnectionArgs, Selection, variable};
use crate::client::Target;
use crate::host::contexts::{self, Context};
use crate::ui::listing::{Format, Row, Table};
use crate::ui::output;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Save the addresses and credentials of a cluster under a name
    #[command(after_help = "Examples:
  ctl context create staging ssh://ann@staging.example.com
  ctl context create prod https://m1:2378 https://m2:2378 --token-stdin < token.txt")]
    Create(Create),
    /// Log in to a cluster through the browser, and save the session in a context
    Login(login::Login),
    /// Select the context for later commands
    Use {
        /// Name of the context; "default" is the agent on this machine
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// List contexts
    #[command(visible_alias = "list")]
    Ls(ListArgs),
    /// Print the name of the current context
    Show,
    /// Remove contexts. Their tokens stay valid until they are revoked
    #[command(visible_alias = "remove")]
    Rm {
        /// Also remove the current context
        #[arg(short, long)]
        force: bool,
        /// Names of the contexts
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
}

/// Options for `ctl context create`.
#[derive(Debug, Args)]
pub(crate) struct Create {
    /// Name of the new context
    name: String,
    /// Managers, in order of preference: ssh://[USER@]HOST[:PORT] or https://HOST:PORT [default:
    /// the value of --host]
    #[arg(value_name = "URL")]
    urls: Vec<String>,
    /// Read the API token for https:// from standard input [default: SHOAL_TOKEN]
    #[arg(long)]
    token_stdin: bool,
    /// Trust these CAs instead of the cluster CA, for a proxy that terminates TLS
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// Description to show in "ctl context ls"
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
}

pub(super) async fn run(
    command: &Command,
    connection: &ConnectionArgs,
) -> anyhow::Result<ExitCode> {
    match command {
        Command::Create(args) => create(args, connection)?,
        Command::Login(args) => login::run(args, connection).await?,
        Command::Use { name } => {
            select(name)?;
            output::line(name)?;
        }
        Command::Ls(args) => ls(args, connection)?,
        Command::Show => output::line(selected(connection)?.0)?,
        Command::Rm { force, names } => {
            let mut code = ExitCode::SUCCESS;
            for name in names {
                match contexts::remove(name, *force) {
                    Ok(()) => output::line(name)?,
                    Err(error) => {
                        output::print_error(&error);
                        code = ExitCode::FAILURE;
                    }
                }
            }
            return Ok(code);
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn select(name: &str) -> anyhow::Result<()> {
    contexts::set_current(name)?;
    if let Some(set) = ["SHOAL_HOST", "SHOAL_CONTEXT"].iter().find(|key| variable(key).is_some()) {
        output::note(format!("warning: {set} overrides the context; unset it to use {name}"));
    }
    Ok(())
}

fn create(args: &Create, connection: &ConnectionArgs) -> anyhow::Result<()> {
    let urls: Vec<&str> = args.urls.iter().map(String::as_str).chain(connection.hosts()).collect();
    ensure!(!urls.is_empty(), "a context needs the URL of a manager, such as ssh://USER@HOST");
    let hosts = urls.join(",");

    let uses_tls = hosts.contains("https://");
    ensure!(
        uses_tls || (!args.token_stdin && args.ca_file.is_none()),
        "--token-stdin and --ca-file only apply to https:// hosts"
    );

    let token = match args.token_stdin {
        true => io::stdin().lines().next().transpose().context("cannot read the token")?,
        false => variable("SHOAL_TOKEN").filter(|_| uses_tls),
    };
    let ca_file = args.ca_file.as_ref().map(std::path::absolute).transpose()?;
    let target = Target { hosts, token, ca_file };
    target.validate()?;

    let Target { hosts, token, ca_file } = target;
    let description = args.description.clone().unwrap_or_default();
    contexts::create(&args.name, &Context { description, hosts, token, ca_file })?;
    output::line(&args.name)
}

/// Returns the selected context and any hosts that override it. As in Docker, explicit hosts count
/// as the default context.
fn selected(connection: &ConnectionArgs) -> anyhow::Result<(String, Option<String>)> {
    Ok(match connection.selection()? {
        Selection::Context(name) => (name, None),
        Selection::Hosts(hosts) => (contexts::DEFAULT.to_owned(), Some(hosts)),
    })
}

const TABLE: Table<'_> = Table {
    headers: &[
        ("Name", "NAME"),
        ("Current", "CURRENT"),
        ("Description", "DESCRIPTION"),
        ("Hosts", "HOSTS"),
    ],
    shown: &["Name", "Description", "Hosts"],
};

fn ls(args: &ListArgs, connection: &ConnectionArgs) -> anyhow::Result<()> {
    let names = contexts::names()?;
    let format = &args.listing.format;
    ensure!(!matches!(format, Format::Api), "contexts are not API objects; use --format json");
    if args.quiet {
        return names.iter().try_for_each(output::line);
    }

    let (current, explicit) = selected(connection)?;
    let row = |name: &String| {
        let is_current = *name == current;
        let (description, hosts) = match (&explicit, contexts::load(name)) {
            (Some(hosts), _) if is_current => {
                ("Set by --host or SHOAL_HOST".to_owned(), hosts.clone())
            }
            (_, Ok(context)) => (context.description, context.hosts),
            (_, Err(error)) => (format!("{error:#}"), String::new()),
        };
        let mark = if is_current && matches!(format, Format::Table) { " *" } else { "" };
        let fields = object! {
            "Name": format!("{name}{mark}"),
            "Current": is_current,
            "Description": description,
            "Hosts": hosts,
        };
        Row::new(name, fields)
    };
    format.print(TABLE, &names.iter().map(row).collect::<Vec<_>>())
}
