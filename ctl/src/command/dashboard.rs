//! Implements `ctl dashboard`.

mod domain;

use std::io::IsTerminal;
use std::net::Ipv4Addr;
use std::process::ExitCode;

use anyhow::Context;
use clap::Args;
use shoal_dashboard::LoginLinks;
use shoal_proto::v1::GetInfoRequest;
use tokio::net::TcpListener;

use crate::client::Client;
use crate::ui::output;

/// Options for `ctl dashboard`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
#[command(after_help = "Examples:
  ctl dashboard                         Show the cluster of the current context
  ctl -H ssh://root@node-1 dashboard    Show a remote cluster
  ctl dashboard publish shoal.example.com
                                        Serve the dashboard and the API on a domain")]
pub(crate) struct Dashboard {
    /// Port to listen on at 127.0.0.1 [default: a free port]
    #[arg(short, long)]
    port: Option<u16>,
    #[command(subcommand)]
    command: Option<domain::Command>,
}

pub(super) async fn run(client: &mut Client, args: Dashboard) -> anyhow::Result<ExitCode> {
    if let Some(command) = args.command {
        return domain::run(client, command).await;
    }
    // Report a worker or a rejected token here rather than in the browser.
    client.control.get_info(GetInfoRequest {}).await?;
    // Another user could serve a fixed port first, and leave a service worker in the browser.
    let port = args.port.unwrap_or(0);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
    let listener = listener.with_context(|| format!("cannot listen on 127.0.0.1:{port}"))?;
    let (address, links) = (listener.local_addr()?, LoginLinks::default());
    let server = shoal_dashboard::serve_loopback(listener, client.transport(), links.clone());
    // The link is not passed to a browser, because other users can read a command line.
    let print_link = move || output::line(format!("http://{address}{}", links.issue()?));
    output::note("Open this link to log in. It works once:");
    print_link()?;
    // A background job that reads from the terminal would be stopped.
    let stdin = std::io::stdin();
    if stdin.is_terminal() && rustix::termios::tcgetpgrp(&stdin) == Ok(rustix::process::getpgrp()) {
        output::note("Press Enter for another link, or Ctrl-C to stop.");
        std::thread::spawn(move || {
            stdin.lines().map_while(Result::ok).try_for_each(|_| print_link())
        });
    }
    match server.await {}
}
