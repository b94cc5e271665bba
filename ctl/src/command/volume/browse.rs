//! Implements `ctl volume files` and `ctl volume cat`.

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::ensure;
use clap::Args;
use shoal_docker::object;
use shoal_proto::v1::{
    ExportVolumeRequest, ListVolumeDirectoryRequest, ReadVolumeFileRequest, VolumeEntry,
    VolumeEntryKind,
};
use tonic::Code;

use super::archive::locate;
use crate::client::Client;
use crate::command::ListArgs;
use crate::host::atomic_file::write_archive;
use crate::ui::listing::{Row, Table};
use crate::ui::{output, time};

const MAX_TERMINAL_BYTES: usize = 16 << 20;
const TABLE: Table<'_> = Table {
    headers: &[
        ("Mode", "MODE"),
        ("Owner", "OWNER"),
        ("Size", "SIZE"),
        ("Modified", "MODIFIED"),
        ("Name", "NAME"),
    ],
    shown: &["Mode", "Owner", "Size", "Modified", "Name"],
};

#[derive(Debug, Args)]
struct Source {
    /// Volume name
    name: String,
    /// Read the copy on this node, even if it is stale [default: the current copy]
    #[arg(long)]
    node: Option<String>,
}

/// Options for `ctl volume files`.
#[derive(Debug, Args)]
pub(crate) struct Files {
    #[command(flatten)]
    source: Source,
    /// Directory within the volume [default: its root]
    path: Option<OsString>,
    #[command(flatten)]
    list: ListArgs,
}

/// Options for `ctl volume cat`.
#[derive(Debug, Args)]
pub(crate) struct Cat {
    #[command(flatten)]
    source: Source,
    /// File within the volume
    path: OsString,
    /// Write to a file instead of STDOUT
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
}

pub(super) async fn files(client: &mut Client, args: Files) -> anyhow::Result<ExitCode> {
    let (mut node, ExportVolumeRequest { name, copy_id }) =
        locate(client, &args.source.name, args.source.node).await?;
    let path = args.path.unwrap_or_default().into_vec();
    // Each page costs a scan of the directory. The node has its own limit.
    let page_size = u32::MAX;
    let mut request =
        ListVolumeDirectoryRequest { name, copy_id, path, page_size, ..Default::default() };

    let mut entries = Vec::new();
    loop {
        let page = match node.volumes.list_volume_directory(request.clone()).await {
            // A node of the previous release refuses a page size.
            Err(status) if status.code() == Code::Unimplemented && request.page_size != 0 => {
                request.page_size = 0;
                continue;
            }
            page => page?.into_inner(),
        };
        entries.extend(page.entries);
        if page.next.is_empty() {
            break;
        }
        request.after = page.next;
    }
    args.list.print(TABLE, &entries.iter().map(row).collect::<Vec<_>>(), &entries)?;
    Ok(ExitCode::SUCCESS)
}

fn row(entry: &VolumeEntry) -> Row {
    let name = String::from_utf8_lossy(&entry.name).into_owned();
    let suffix = match String::from_utf8_lossy(&entry.link_target) {
        target if !target.is_empty() => format!(" -> {target}"),
        _ if entry.kind() == VolumeEntryKind::Directory => "/".to_owned(),
        _ => String::new(),
    };
    let size = (entry.kind() == VolumeEntryKind::File).then(|| entry.size.to_string());
    let fields = object! {
        "Mode": format!("{:04o}", entry.mode),
        "Owner": format!("{}:{}", entry.uid, entry.gid),
        "Size": size.unwrap_or_default(),
        "Modified": time::ago(entry.modified_at.as_ref()),
        "Name": format!("{name}{suffix}"),
    };
    Row::new(&name, fields)
}

pub(super) async fn cat(client: &mut Client, args: Cat) -> anyhow::Result<ExitCode> {
    let (mut node, ExportVolumeRequest { name, copy_id }) =
        locate(client, &args.source.name, args.source.node).await?;
    let request = ReadVolumeFileRequest { name, copy_id, path: args.path.into_vec() };
    let mut chunks = node.volumes.read_volume_file(request).await?.into_inner();
    if args.output.is_some() || !io::stdout().is_terminal() {
        write_archive(args.output.as_deref(), chunks, |chunk| &chunk.data).await?;
        return Ok(ExitCode::SUCCESS);
    }
    // A container has written the file, so its control characters must not reach the terminal.
    let mut text = Vec::new();
    while let Some(chunk) = chunks.message().await? {
        text.extend_from_slice(&chunk.data);
        ensure!(
            text.len() <= MAX_TERMINAL_BYTES && !chunk.data.contains(&0),
            "the file is binary or too large for a terminal; use -o FILE or redirect the output"
        );
    }
    output::lines(&String::from_utf8_lossy(&text))?;
    Ok(ExitCode::SUCCESS)
}
