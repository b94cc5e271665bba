//! Implements `ctl cluster backup`, which saves the cluster state to a file.

use std::path::PathBuf;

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
    let mut parts = client.control.backup(BackupRequest {}).await?.into_inner();
    let path = &command.file;
    clean_up_on_signal()?;
    let mut file = AtomicFile::private(path, &UntrustedDirs::default())?;
    let mut size = 0;
    while let Some(part) = parts.message().await? {
        size += part.data.len();
        file.write(&part.data)?;
    }
    file.finish()?;
    output::line(format!("{} ({size} bytes)", path.display()))
}
