//! Implements `ctl context login`: a login through the browser, which returns to a loopback port
//! (RFC 8252). See [`BearerToken`] for why the code that it returns is useless to other programs.

use std::io::IsTerminal as _;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use clap::Args;
use shoal_proto::v1::WhoAmIRequest;
use shoal_rpc::auth::BearerToken;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::cli::connection::ConnectionArgs;
use crate::client::{Host, ReadConsistency, Target};
use crate::host::contexts;
use crate::ui::output;

const LOGIN_TIMEOUT: Duration = Duration::from_secs(15 * 60);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_REQUEST_BYTES: u64 = 64 << 10;

/// Options for `ctl context login`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ctl context login prod https://shoal.example.com    Create the context prod and select it
  ctl context login                                   Log in to the current context again")]
pub(crate) struct Login {
    /// Name of a new or existing context [default: the current context]
    name: Option<String>,
    /// The dashboard's URL, and those of other managers to fail over to [default: the context's]
    #[arg(value_name = "URL")]
    urls: Vec<String>,
    /// Trust these CAs instead of the cluster CA, for a proxy that terminates TLS
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
}

pub(super) async fn run(args: &Login, connection: &ConnectionArgs) -> anyhow::Result<()> {
    let usage = "name a context and the dashboard's URL, as in \"ctl context login prod \
                 https://shoal.example.com\"";
    let name = match &args.name {
        Some(name) => name.clone(),
        None => super::selected(connection)?.0,
    };
    ensure!(name != contexts::DEFAULT && !name.contains("://"), usage);

    let is_new = !contexts::exists(&name)?;
    let mut context = if is_new { contexts::Context::default() } else { contexts::load(&name)? };
    let urls = args.urls.iter().map(String::as_str).chain(connection.hosts());
    let hosts = Vec::from_iter(urls.map(|url| url.trim_end_matches('/'))).join(",");
    if is_new {
        context.hosts = hosts;
    } else {
        ensure!(
            hosts.is_empty() || hosts == context.hosts,
            "context {name} already exists for {}; omit the URL, or choose another name",
            context.hosts
        );
    }

    let dashboard = context.hosts.split(',').find(|url| url.starts_with("https://"));
    let dashboard = dashboard.context(usage)?.trim_end_matches('/').to_owned();
    Host::parse_list(&context.hosts)?;
    if let Some(file) = &args.ca_file {
        context.ca_file = Some(std::path::absolute(file)?);
    }

    context.token = Some(obtain_token(&dashboard).await?.to_string());
    let target =
        Target { hosts: dashboard, token: context.token.clone(), ca_file: context.ca_file.clone() };
    let client = target.connect(ReadConsistency { stale: false }).await?;
    let user = client.tokens.clone().who_am_i(WhoAmIRequest {}).await?.into_inner();
    contexts::save(&name, &context)?;

    let role = user.access.unwrap_or_default().role();
    output::note(format!("Logged in as {} with the {role} role.", user.name));
    if is_new {
        super::select(&name)?;
        output::note(format!("The current context is now {name}."));
    }
    Ok(())
}

async fn obtain_token(dashboard: &str) -> anyhow::Result<BearerToken> {
    let (secret, challenge) = BearerToken::cli_secret().context("cannot generate a random key")?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
    let listener = listener.context("cannot listen on 127.0.0.1")?;
    let query = form_urlencoded::Serializer::new(String::new())
        .append_pair("challenge", &challenge)
        .append_pair("port", &listener.local_addr()?.port().to_string())
        .append_pair("device", &rustix::system::uname().nodename().to_string_lossy())
        .finish();
    // The link is not passed to a browser, because other users can read a command line.
    output::note("Open this link in a browser, and authorize ctl:");
    output::line(format!("{dashboard}/login/ctl?{query}"))?;

    let (sender, mut codes) = mpsc::channel(1);
    let stdin = std::io::stdin();
    let pasted = sender.clone();
    // A background job that reads from the terminal would be stopped.
    if !stdin.is_terminal() || rustix::termios::tcgetpgrp(&stdin) == Ok(rustix::process::getpgrp())
    {
        output::note("If the browser is on another machine, paste the code that it shows here.");
        std::thread::spawn(move || {
            stdin.lines().map_while(Result::ok).try_for_each(|line| pasted.blocking_send(line))
        });
    }

    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(timeout(
                REQUEST_TIMEOUT,
                receive(stream, challenge.clone(), sender.clone()),
            ));
        }
    });

    while let Ok(Some(code)) = timeout(LOGIN_TIMEOUT, codes.recv()).await {
        match format!("{}{secret}", code.trim()).parse() {
            Ok(token) => return Ok(token),
            Err(_) if code.trim().is_empty() => {}
            Err(_) => output::note("That code is incomplete. Copy all of it from the browser."),
        }
    }
    Err(anyhow!("the login was not authorized within 15 minutes; run the command again"))
}

/// Serves `GET /CHALLENGE/CODE`. Other websites and local users do not know the challenge.
async fn receive(
    mut stream: TcpStream,
    challenge: String,
    codes: mpsc::Sender<String>,
) -> anyhow::Result<()> {
    let mut lines = BufReader::new((&mut stream).take(MAX_REQUEST_BYTES)).lines();
    let request = lines.next_line().await?.unwrap_or_default();
    // Closing the socket with unread headers would reset it.
    while lines.next_line().await?.is_some_and(|header| !header.is_empty()) {}
    let rest = request.strip_prefix(&format!("GET /{challenge}/"));
    let code = rest.and_then(|rest| rest.split(' ').next());
    let (status, text) = match code {
        Some(_) => ("200 OK", "ctl has received your login. You can close this tab."),
        None => ("404 Not Found", "This link belongs to another run of ctl."),
    };
    let headers = "content-type: text/plain\r\ncache-control: no-store\r\nconnection: close";
    stream.write_all(format!("HTTP/1.1 {status}\r\n{headers}\r\n\r\n{text}\n").as_bytes()).await?;
    if let Some(code) = code {
        codes.send(code.to_owned()).await?;
    }
    Ok(())
}
