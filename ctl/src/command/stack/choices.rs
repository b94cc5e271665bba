//! The flags that decide between a project's files or secrets and changes made in the cluster.

use clap::Args;
use shoal_proto::v1::{FileChoices, GitSyncChoices, SecretChoice};

use crate::cli::secret_choice;

#[derive(Debug, Args)]
pub(super) struct ConflictChoices {
    /// Leave the cluster's copy of this mounted file or directory as it is, even if the project's
    /// version has changed; PATH is relative to the project directory
    #[arg(long, value_name = "PATH")]
    keep_file: Vec<String>,

    /// Deliver this mounted file or directory even if a task has changed the cluster's copy
    #[arg(long, value_name = "PATH")]
    overwrite_file: Vec<String>,

    /// Keep secrets that were rotated by hand, even if the project's value has changed too
    #[arg(long, conflicts_with = "overwrite_secrets")]
    keep_secrets: bool,

    /// Replace secrets that were rotated by hand with the project's values
    #[arg(long)]
    overwrite_secrets: bool,
}

impl ConflictChoices {
    pub(super) fn files(&self) -> FileChoices {
        FileChoices { keep: self.keep_file.clone(), overwrite: self.overwrite_file.clone() }
    }

    pub(super) fn secrets(&self) -> SecretChoice {
        secret_choice::from_flags(self.keep_secrets, self.overwrite_secrets)
    }

    pub(super) fn for_sync(&self) -> GitSyncChoices {
        GitSyncChoices {
            secrets: self.secrets().into(),
            files: Some(self.files()),
            ..GitSyncChoices::default()
        }
    }
}
