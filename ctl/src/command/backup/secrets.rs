//! Reads and prints the secrets of a backup repository. They are never taken from arguments, which
//! other local users can see.

use std::io::Read;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, ensure};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use shoal_proto::v1::GetBackupKeyRequest;
use shoal_proto::v1::backup_policies_client::BackupPoliciesClient;
use shoal_proto::volume::recovery_key::RecoveryKey;

use crate::client::Client;
use crate::ui::output;

const CREDENTIAL_VARIABLES: [&str; 7] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_DEFAULT_REGION",
    "AWS_REGION",
    "AWS_ACCESS_KEY",
    "AWS_SECRET_KEY",
];
const KEY_VARIABLE: &str = "SHOAL_RECOVERY_KEY";
const MAX_FILE_BYTES: u64 = 16 << 10;

#[derive(Debug, Args)]
pub(crate) struct Key {
    /// Print the password that opens this volume's repository with restic
    #[arg(long, value_name = "VOLUME", value_parser = NonEmptyStringValueParser::new())]
    volume: Option<String>,
    /// Use a former repository of the policy
    #[arg(long, value_name = "LOCATION")]
    repository: Option<String>,
}

pub(super) async fn print_key(client: &Client, args: Key) -> anyhow::Result<ExitCode> {
    let request = GetBackupKeyRequest {
        volume: args.volume.unwrap_or_default(),
        location: args.repository.unwrap_or_default(),
    };
    let response =
        BackupPoliciesClient::new(client.transport()).get_backup_key(request).await?.into_inner();
    if response.location.is_empty() {
        output::note(
            "Store this recovery key outside the cluster. No backup can be read without it:",
        );
    } else {
        output::note(format!("Repository: {}", response.location));
    }
    output::line(response.key)?;
    Ok(ExitCode::SUCCESS)
}

/// Returns S3 credentials as `NAME=VALUE` lines, from `file` or else from the environment.
pub(crate) fn read_credentials(file: Option<&Path>) -> anyhow::Result<Vec<u8>> {
    let lines = CREDENTIAL_VARIABLES
        .iter()
        .filter_map(|name| Some(format!("{name}={}\n", variable(name)?)));
    let text: String = file.map_or_else(|| Ok(lines.collect()), read)?;
    // With CR line ends, the secret key would become part of the key's ID, which is not hidden.
    Ok(text.replace("\r\n", "\n").replace('\r', "\n").into_bytes())
}

/// Returns the recovery key from `file` or else from the environment, if either is given.
pub(crate) fn read_recovery_key(file: Option<&Path>) -> anyhow::Result<Option<RecoveryKey>> {
    let text = file.map(read).transpose()?.or_else(|| variable(KEY_VARIABLE));
    Ok(text.map(|text| text.parse::<RecoveryKey>()).transpose()?)
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Reads a small file, or the standard input for `-`.
fn read(path: &Path) -> anyhow::Result<String> {
    let failed = || format!("cannot read {}", path.display());
    let input: Box<dyn Read> = match path == Path::new("-") {
        true => Box::new(std::io::stdin()),
        false => Box::new(std::fs::File::open(path).with_context(failed)?),
    };
    let mut bytes = Vec::new();
    input.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes).with_context(failed)?;
    ensure!(bytes.len() as u64 <= MAX_FILE_BYTES, "{} is larger than 16 KiB", path.display());
    shoal_compose::text::decode(&bytes).with_context(failed)
}
