//! The `--volume-replicas` flag of the commands that can add replicas.

use clap::{Args, ValueEnum};
use shoal_proto::v1::VolumeReplicas;

/// How several replicas use a writable volume.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum ReplicasChoice {
    /// All replicas run on one node and write to the same volume.
    Shared,
    /// Each replica has its own volume.
    Separate,
}

impl From<ReplicasChoice> for VolumeReplicas {
    fn from(choice: ReplicasChoice) -> Self {
        match choice {
            ReplicasChoice::Shared => Self::Shared,
            ReplicasChoice::Separate => Self::Separate,
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct VolumeReplicasFlag {
    /// Choose how several replicas use writable volumes and host paths for which no choice has been made
    #[arg(long, value_enum, value_name = "MODE")]
    volume_replicas: Option<ReplicasChoice>,
}

impl VolumeReplicasFlag {
    pub(crate) fn choice(&self) -> VolumeReplicas {
        self.volume_replicas.map_or(VolumeReplicas::Unspecified, Into::into)
    }
}
