//! Implements `ctl port-forward`.

use std::net::{IpAddr, Ipv4Addr};
use std::num::NonZeroU16;
use std::process::ExitCode;

use anyhow::{Context, anyhow};
use clap::Args;
use shoal_proto::v1::forward_port_request::Part;
use shoal_proto::v1::{ForwardPortHeader, ForwardPortRequest, ListTasksRequest, TaskState};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;

use crate::client::Client;
use crate::ui::output;

const MAX_CHUNK_BYTES: usize = 64 << 10;

/// Options for `ctl port-forward`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ctl port-forward shop_db 5432           Reach the database at 127.0.0.1:5432
  ctl port-forward shop_db 15432:5432     Use another local port
  ctl port-forward shop_web.2 :8000       Reach one replica through a free local port")]
pub(crate) struct PortForward {
    /// Service, task (SERVICE.SLOT) or container
    service: String,
    /// TCP ports to forward. An empty LOCAL selects a free port
    #[arg(required = true, value_name = "[LOCAL:]REMOTE", value_parser = parse_ports)]
    ports: Vec<(u16, NonZeroU16)>,
    /// Local address to listen on. Anyone who can reach it can use the forwarded ports
    #[arg(long, default_value_t = IpAddr::V4(Ipv4Addr::LOCALHOST))]
    address: IpAddr,
}

fn parse_ports(text: &str) -> anyhow::Result<(u16, NonZeroU16)> {
    let (local, remote) = text.split_once(':').unwrap_or((text, text));
    let local = if local.is_empty() { Some(0) } else { local.parse().ok() };
    local
        .zip(remote.parse().ok())
        .ok_or_else(|| anyhow!("expected TCP ports, such as 5432 or 15432:5432"))
}

/// Returns the first message of a call. For a service, it names the first running replica.
async fn header(client: &Client, name: &str, port: u16) -> ForwardPortRequest {
    let running = vec![TaskState::Running.into()];
    let request = ListTasksRequest {
        service: name.to_owned(),
        states: running.clone(),
        desired_states: running,
        ..ListTasksRequest::default()
    };
    // If the name is not that of a running service, the agent resolves it or reports why it cannot.
    let tasks = client.list(request).await.unwrap_or_default();
    let first =
        tasks.into_iter().filter(|task| task.service_name == name).min_by_key(|task| task.slot);
    let container = first.map_or_else(|| name.to_owned(), |task| task.id);
    ForwardPortRequest {
        part: Some(Part::Header(ForwardPortHeader { container, port: port.into() })),
    }
}

pub(super) async fn run(client: &mut Client, args: PortForward) -> anyhow::Result<ExitCode> {
    // Port 0 checks the name and the permission without connecting.
    let check = header(client, &args.service, 0).await;
    client.containers.forward_port(tokio_stream::once(check)).await?;
    let mut listeners = JoinSet::new();
    for (local, remote) in args.ports {
        let listener = TcpListener::bind((args.address, local)).await.with_context(|| {
            format!("cannot listen on local port {local} (choose another with LOCAL:{remote})")
        })?;
        output::line(format!(
            "Forwarding {} to {}:{remote}",
            listener.local_addr()?,
            args.service
        ))?;
        listeners.spawn(accept(listener, client.clone(), args.service.clone(), remote.get()));
    }
    while let Some(result) = listeners.join_next().await {
        result??;
    }
    Ok(ExitCode::SUCCESS)
}

/// Relays each connection in a call of its own, so new connections follow a replaced task.
async fn accept(
    listener: TcpListener,
    client: Client,
    name: String,
    port: u16,
) -> anyhow::Result<()> {
    loop {
        let (stream, _) = listener.accept().await.context("cannot accept a connection")?;
        let relayed = relay(stream, client.clone(), name.clone(), port);
        tokio::spawn(async move { relayed.await.inspect_err(output::print_error) });
    }
}

async fn relay(
    stream: TcpStream,
    mut client: Client,
    name: String,
    port: u16,
) -> anyhow::Result<()> {
    stream.set_nodelay(true)?;
    let (mut reader, mut writer) = stream.into_split();
    let (requests, queued) = mpsc::channel(4);
    // Dropping the set ends the upload.
    let mut upload = JoinSet::new();
    upload.spawn(async move {
        let mut buffer = vec![0; MAX_CHUNK_BYTES];
        while let Ok(length @ 1..) = reader.read(&mut buffer).await {
            let part = Some(Part::Data(buffer[..length].to_vec()));
            if requests.send(ForwardPortRequest { part }).await.is_err() {
                break;
            }
        }
    });
    let requests =
        tokio_stream::once(header(&client, &name, port).await).chain(ReceiverStream::new(queued));
    let mut responses = client.containers.forward_port(requests).await?.into_inner();
    while let Some(response) = responses.message().await? {
        if writer.write_all(&response.data).await.is_err() {
            // The local client has disconnected.
            break;
        }
    }
    Ok(())
}
