//! Implements `ctl cluster backup`, which saves the cluster state to a file.

use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};

use clap::Args;
use shoal_proto::v1::backup_policies_client::BackupPoliciesClient;
use shoal_proto::v1::{BackupFileKey, BackupPart, BackupRequest, GetBackupKeyRequest};
use tonic::{Code, Status, Streaming};

use crate::client::Client;
use crate::host::atomic_file::{AtomicFile, clean_up_on_signal};
use crate::host::untrusted_path::UntrustedDirs;
use crate::ui::output;

#[derive(Debug, Args)]
pub(crate) struct Backup {
    /// File to write. It has the cluster's keys and secrets, and is encrypted with the recovery key,
    /// or with the unlock key if autolock is on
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
///
/// A cluster without a key gets one only on a terminal, where the admin can save it.
pub(super) async fn save(client: &mut Client, path: &Path) -> anyhow::Result<usize> {
    let mut download = Download::start(client).await;
    let lacks_key = match &download {
        Ok(download) => download.first.key() == BackupFileKey::None,
        Err(status) => status.code() == Code::FailedPrecondition,
    };
    let is_attended = io::stdin().is_terminal() && io::stderr().is_terminal();
    // A cluster in the middle of an upgrade refuses to create a key, and still writes its backup.
    if lacks_key && is_attended && create_key(client).await.is_ok() {
        download = Download::start(client).await;
    }
    let Download { first, mut rest } = download?;

    clean_up_on_signal()?;
    let mut file = AtomicFile::private(path, &UntrustedDirs::default())?;
    let mut size = first.data.len();
    file.write(&first.data)?;
    while let Some(part) = rest.message().await? {
        size += part.data.len();
        file.write(&part.data)?;
    }
    file.finish()?;

    describe_key(first.key());
    Ok(size)
}

/// A backup whose first part has arrived.
struct Download {
    first: BackupPart,
    rest: Streaming<BackupPart>,
}

impl Download {
    async fn start(client: &mut Client) -> Result<Self, Status> {
        let mut rest = client.control.backup(BackupRequest {}).await?.into_inner();
        let first =
            rest.message().await?.ok_or_else(|| Status::data_loss("the backup is empty"))?;
        Ok(Self { first, rest })
    }
}

async fn create_key(client: &Client) -> Result<(), Status> {
    let mut policies = BackupPoliciesClient::new(client.transport());
    let key = policies.get_backup_key(GetBackupKeyRequest::default()).await?.into_inner().key;
    output::note("Store this recovery key outside the cluster. No backup can be read without it:");
    output::note(key);
    Ok(())
}

fn describe_key(key: BackupFileKey) {
    match key {
        BackupFileKey::Recovery => {
            output::note("A restore needs the recovery key, which \"ctl backup key\" prints.");
        }
        BackupFileKey::Unlock => output::note("A restore needs the present unlock key."),
        BackupFileKey::None => output::warnings(&[
            "the backup is not encrypted; to encrypt later backups, create a recovery key with \"ctl \
             backup key\" and store it outside the cluster"
                .to_owned(),
        ]),
        BackupFileKey::Unspecified => {
            output::note("The cluster's release encrypts this file only if autolock is on.");
        }
    }
}
