//! Implements `ctl cluster backup`, which saves the cluster state to a file.

use std::path::{Path, PathBuf};

use clap::Args;
use shoal_proto::v1::BackupRequest;

use crate::client::Client;
use crate::host::atomic_file::{AtomicFile, clean_up_on_signal};
use crate::host::untrusted_path::UntrustedDirs;
use crate::ui::output;

#[derive(Debug, Args)]
pub(crate) struct Backup {
    /// File to write. It contains the cluster's keys and secrets, and is readable only by its owner
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

pub(super) async fn run(client: &mut Client, command: &Backup) -> anyhow::Result<()> {
    let size = save(client, &command.file).await?;
    output::line(format!("{} ({size} bytes)", command.file.display()))?;
    output::note("The file has no volumes or images. To back them up too, use \"ctl backup\".");
    Ok(())
}

/// Writes a backup to `path`, and returns its size in bytes.
pub(super) async fn save(client: &mut Client, path: &Path) -> anyhow::Result<usize> {
    let mut parts = client.control.backup(BackupRequest {}).await?.into_inner();
    clean_up_on_signal()?;
    let mut file = AtomicFile::private(path, &UntrustedDirs::default())?;
    let mut size = 0;
    while let Some(part) = parts.message().await? {
        size += part.data.len();
        file.write(&part.data)?;
    }
    file.finish()?;
    Ok(size)
}
