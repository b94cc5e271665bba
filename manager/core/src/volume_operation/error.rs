//! The reasons why a volume operation is refused or abandoned.

use shoal_proto::v1::VolumeOperationKind;

use crate::rules::lookup::LookupError;
use crate::volume::Busy;

/// The reason why a volume operation is refused or abandoned.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)] // the messages describe the variants
pub enum OperationError {
    #[error(transparent)]
    Lookup(#[from] LookupError),
    #[error(transparent)]
    Backup(#[from] crate::backup_policy::PolicyError),
    #[error(transparent)]
    Refused(#[from] crate::conflict::Obstacle),
    #[error(transparent)]
    Upgrade(#[from] crate::rules::version::UpgradeRequired),
    #[error("no such volume operation; newer operations may have replaced it")]
    Unknown,
    #[error(
        "invalid volume name {0:?}: expected a letter or digit followed by letters, digits, \
         \"_\", \".\" or \"-\""
    )]
    Name(String),
    #[error(transparent)]
    Busy(#[from] Busy),
    #[error("the {0} has already been committed and cannot be canceled")]
    Committed(VolumeOperationKind),
    #[error("the original cluster may still use {0}; restore it after \"ctl cluster resume\"")]
    SharedWithOriginal(String),
    /// A user or another request has ended the operation, such as "canceled by ann".
    #[error("{0}")]
    Cancellation(String),
    #[error("timed out waiting for {0}")]
    WaitExpired(String),
    #[error("the agent restarted during the upload, and {0} has begun since; try again")]
    CaptureLost(String),
    #[error(
        "service {service} would not start again until {one_shot} has completed; first deploy a \
         fix, roll back, or stop {service}"
    )]
    IncompleteDependency { service: String, one_shot: String },
    #[error("the cluster was restored from a backup")]
    ClusterRestored,
    /// A node reported that its step failed.
    #[error("{0}")]
    Step(String),
    #[error("node {0} is down or was removed")]
    NodeDown(String),
    #[error("the host of node {0} is shutting down; try again when it has returned")]
    HostShutdown(String),
    #[error("volume {0} has no current copy; check its copies (\"ctl volume ls --all-nodes\")")]
    NoData(String),
    #[error(
        "the {kind} of volume {name} waits for its node to put the new copy in place; repair that \
         node, or restore a backup (\"ctl volume restore\")"
    )]
    Stuck { name: String, kind: VolumeOperationKind },
    #[error(
        "no service has used volume {name}, so the cluster does not manage it; first run \"ctl \
         volume adopt {name} --node {node}\""
    )]
    Unmanaged { name: String, node: String },
    #[error("volume {name} is already on node {node}")]
    AlreadyThere { name: String, node: String },
    #[error("volume {0} already exists; choose another name, or replace its data (--force)")]
    Exists(String),
    #[error(
        "node {node} has another volume named {name}; remove it there with \"ctl volume rm {name}\""
    )]
    NameTaken { name: String, node: String },
    #[error(
        "{0} is a host path, not a volume; copy it yourself, then run \"ctl volume adopt {0} \
         --node NODE\""
    )]
    HostPath(String),
    #[error("volume {0} has driver options, so its data is not stored by Shoal")]
    HasOptions(String),
    #[error("volume {0} belongs to a global service, which has a separate volume on each node")]
    PerNode(String),
    #[error(
        "service {service} also uses host path {path}, which cannot be moved; replace it with a \
         named volume or a config, or mark it with x-shoal-shared if all nodes have it"
    )]
    PinnedByPath { service: String, path: String },
    #[error(
        "volume {0} is used by the same services and would stay behind; move the volumes together \
         (\"ctl volume move\")"
    )]
    LeftBehind(String),
    #[error(
        "service {service} shares the namespaces or volumes of service {provider}, which would \
         not move with it; add a named volume to {provider}, so that both move"
    )]
    Colocated { service: String, provider: String },
    #[error("service {service} cannot run on node {node}, which {reason}")]
    Unsuitable { service: String, node: String, reason: String },
    #[error("mirrored volume {name} cannot go to node {node}, which {reason}")]
    MirrorTarget { name: String, node: String, reason: String },
    #[error("the mirror of volume {name} is not ready: {reason}")]
    MirrorNotReady { name: String, reason: String },
    #[error("the standby of mirrored volume {0} is taking over; try again when it has")]
    Takeover(String),
    #[error("node {node} has taken over mirrored volume {name}; try again")]
    NewPrimary { name: String, node: String },
    #[error(
        "volume {name} would be unprotected until node {node} has replaced its standby and caught \
         up; accept that (--force), or move it to its standby on {standby} (--to {standby})"
    )]
    ProtectionLapses { name: String, node: String, standby: String },
    #[error("no other node is available for volume {0}")]
    NoTarget(String),
}
