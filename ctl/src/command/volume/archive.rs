//! Implements `ctl volume export` and `ctl volume import`.

use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, bail};
use clap::Args;
use shoal_proto::v1::{
    ExportVolumeRequest, GetInfoRequest, GetNodeRequest, StartVolumeImportRequest, VolumeChunk,
    VolumeRequest, VolumeState,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::operation::{follow, records};
use super::rerun;
use crate::cli::accept::AcceptFlag;
use crate::cli::timeout::TimeoutFlag;
use crate::client::Client;
use crate::command::image::archive_input::Archive;
use crate::host::atomic_file::write_archive;
use crate::ui::consent::with_consent;
use crate::ui::output;

const CHUNK_BYTES: usize = 128 << 10;
const MAX_QUEUED_CHUNKS: usize = 8;

/// Options for `ctl volume export`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  ctl volume export app_data -o data.tar\n  ctl volume export \
                        app_data | ssh other ctl volume import app_data")]
pub(crate) struct Export {
    /// Volume name
    name: String,
    /// Write to a file instead of STDOUT
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Export the copy on this node, even if it is stale [default: the current copy]
    #[arg(long)]
    node: Option<String>,
}

/// Options for `ctl volume import`.
#[derive(Debug, Args)]
pub(crate) struct Import {
    /// Volume name
    name: String,
    /// Tar archive, optionally compressed with gzip, bzip2, xz or zstd [default: STDIN]
    file: Option<PathBuf>,
    /// Node to store the volume on [default: the volume's node, or this node for a new volume]
    #[arg(long)]
    node: Option<String>,
    /// Replace an existing volume and restart its services; the old data is kept as a stale copy
    #[arg(short, long)]
    force: bool,
    /// Exit once the data is replaced, without waiting for the services
    #[arg(short, long)]
    detach: bool,
    #[command(flatten)]
    timeout: TimeoutFlag,
    #[command(flatten)]
    accept: AcceptFlag,
}

pub(super) async fn export(client: &mut Client, args: Export) -> anyhow::Result<ExitCode> {
    if args.output.is_none() && io::stdout().is_terminal() {
        bail!("refusing to write an archive to a terminal; use -o FILE or redirect the output");
    }

    let (mut node, request) = locate(client, &args.name, args.node).await?;
    let name = &request.name;
    let volume = node
        .volumes
        .inspect_volume(VolumeRequest { name: name.clone(), ..Default::default() })
        .await?
        .into_inner();
    if volume.stale {
        output::note(format!("warning: this copy of {name} is stale"));
    } else if !volume.used_by.is_empty() {
        output::note(format!(
            "warning: {name} is used by {}; the archive may be inconsistent if files change",
            volume.used_by.join(", ")
        ));
    }

    let chunks = node.volumes.export_volume(request).await?.into_inner();
    write_archive(args.output.as_deref(), chunks, |chunk| &chunk.data).await?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the node to export from and the request for it.
pub(super) async fn locate(
    client: &mut Client,
    name: &str,
    node: Option<String>,
) -> anyhow::Result<(Client, ExportVolumeRequest)> {
    let any_copy = ExportVolumeRequest { name: name.to_owned(), copy_id: String::new() };
    if let Some(node) = node {
        let node = client.control.get_node(GetNodeRequest { node }).await?.into_inner().node;
        return Ok((client.for_node(&node.unwrap_or_default().id), any_copy));
    }

    let mut found = match records(client, name).await {
        Ok(found) => found,
        // A worker, or a manager without a quorum, can still export its own copy.
        Err(status) => {
            let local = client
                .volumes
                .inspect_volume(VolumeRequest { name: name.to_owned(), ..Default::default() })
                .await;
            local.ok().filter(|local| !local.get_ref().stale).ok_or(status)?;
            Vec::new()
        }
    };

    found.retain(|volume| volume.state() == VolumeState::Ready);
    match &found[..] {
        [] => {
            let (node, volume) = super::locate::find(client, name).await?;
            Ok((node, ExportVolumeRequest { name: volume.name, ..any_copy }))
        }
        [volume] => {
            let request =
                ExportVolumeRequest { name: volume.name.clone(), copy_id: volume.copy_id.clone() };
            Ok((client.for_node(&volume.node_id), request))
        }
        _ => bail!("several nodes have a volume named {name}; choose one with --node"),
    }
}

pub(super) async fn import(client: &mut Client, args: Import) -> anyhow::Result<ExitCode> {
    let path = args.file.filter(|path| path.as_os_str() != "-");
    if path.is_none() && io::stdin().is_terminal() {
        bail!("cannot read an archive from a terminal; name a file or redirect the input");
    }
    let file = Archive::open(path.as_deref())?.into_file();
    let size = file.metadata().ok().filter(std::fs::Metadata::is_file).map(|found| found.len());

    let info = client.control.get_info(GetInfoRequest::default()).await?.into_inner();
    let request = StartVolumeImportRequest {
        name: args.name.clone(),
        node: args.node.unwrap_or_default(),
        default_node: info.node_id,
        replace: args.force,
    };
    let mut consent = args.accept.consent();
    let started = with_consent(client, &mut consent, async |client| {
        client.control.start_volume_import(request.clone()).await
    })
    .await?
    .into_inner();

    let operation = started.operation.clone().unwrap_or_default();
    let mut target = client.for_node(&operation.target_node_id);

    let (sender, chunks) = mpsc::channel(MAX_QUEUED_CHUNKS);
    sender.send(VolumeChunk { operation_id: operation.id, ..VolumeChunk::default() }).await?;
    // Unlike a blocking task, a thread that waits for input does not delay the exit.
    std::thread::spawn(move || {
        if let Err(error) = send(&file, &sender).context("cannot read the archive") {
            output::print_error(&error);
        }
    });
    // A failed upload fails the operation, which has the better error message.
    tokio::spawn(async move { target.volumes.import_volume(ReceiverStream::new(chunks)).await });

    let ended = follow(client, started, size).await?;
    output::line(format!("Imported {} on {}", args.name, ended.target_node_name))?;
    if args.detach {
        return Ok(ExitCode::SUCCESS);
    }
    args.timeout.limit(rerun::wait_after_operation(client, &ended)).await
}

fn send(file: &File, sender: &mpsc::Sender<VolumeChunk>) -> io::Result<()> {
    loop {
        let mut data = Vec::with_capacity(CHUNK_BYTES);
        let last = file.take(CHUNK_BYTES as u64).read_to_end(&mut data)? < CHUNK_BYTES;
        let chunk = VolumeChunk { data: data.into(), last, ..VolumeChunk::default() };
        if sender.blocking_send(chunk).is_err() || last {
            return Ok(());
        }
    }
}
