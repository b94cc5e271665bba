//! Implements `ctl diff` and `ctl export`.

use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::bail;
use clap::Args;
use shoal_proto::v1::ContainerRequest;

use crate::client::Client;
use crate::host::atomic_file::write_archive;
use crate::ui::output;

/// Export a container's filesystem as a tar archive.
#[derive(Debug, Args)]
pub(crate) struct Export {
    /// Container name or ID
    container: String,
    /// Write to a file instead of STDOUT
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
}

pub(super) async fn diff(client: &mut Client, container: String) -> anyhow::Result<ExitCode> {
    let request = ContainerRequest { container };
    for change in client.containers.diff_container(request).await?.into_inner().changes {
        output::line(change)?;
    }
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn export(client: &mut Client, args: Export) -> anyhow::Result<ExitCode> {
    if args.output.is_none() && io::stdout().is_terminal() {
        bail!("refusing to write an archive to a terminal; use -o FILE or redirect the output");
    }
    let request = ContainerRequest { container: args.container };
    let chunks = client.containers.export_container(request).await?.into_inner();
    write_archive(args.output.as_deref(), chunks, |chunk| &chunk.data).await?;
    Ok(ExitCode::SUCCESS)
}
