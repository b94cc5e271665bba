//! The reasons why a task waits for its data, each with its remedy.

use super::describe;
use crate::store::{Store, Volume};

/// The reason why no node can provide a mount's data. In the variants, `name` is a volume name or
/// host path, `node` is a node name, and `choices` is the [advice](super::advice::choices).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unavailable {
    #[error(
        "{} is on {node}, which has left the cluster; rejoin that host and run \"ctl node reclaim \
         NODE\", or {choices}", describe(.name)
    )]
    NodeRemoved { name: String, node: String, choices: String },
    #[error(
        "path {name} is on a node that has left the cluster; rejoin that host and run \"ctl node \
         reclaim NODE\", or deploy the stack again"
    )]
    ProjectNodeRemoved { name: String },
    #[error(
        "volume {name} is missing on {node}; mount its disk and restart the agent, or {choices}"
    )]
    Missing { name: String, node: String, choices: String },
    #[error("volume {name} was deleted on {node}; {choices}")]
    Deleted { name: String, node: String, choices: String },
    #[error(
        "{node} has a stale or different copy of {}; find the current copy with \"ctl volume ls \
         --all-nodes\", {}", describe(.name), alternatives(.name)
    )]
    Stale { name: String, node: String },
    #[error(
        "{node} has a newer copy of {} than the cluster has recorded; to use it, run \"ctl volume \
         adopt {name} --node {node}\"", describe(.name)
    )]
    Superseded { name: String, node: String },
    #[error(
        "{} exists on several nodes: {nodes}; choose a copy with \"ctl volume adopt {name} --node \
         NODE\" or with a placement constraint", describe(.name)
    )]
    Ambiguous { name: String, nodes: String },
    #[error(
        "{} may exist on {node}, which has not connected since the cluster was restored; start its \
         agent, run \"ctl node reclaim NODE\" if the host has rejoined, or remove it with \"ctl \
         node rm {node}\"", describe(.name)
    )]
    Unreported { name: String, node: String },
    #[error("external volume {name} not found on any node; create it with \"ctl volume create\"")]
    External { name: String },
    #[error(
        "volume {name} did not receive the original's data; run \"ctl stack rm -v {stack}\" and \
         clone again, or start empty with \"ctl volume reset {name}\""
    )]
    Unfilled { name: String, stack: String },
    #[error("the restored backup lacks the data of {}; {choices}", describe(.name))]
    Unrestored { name: String, choices: String },
    #[error("volume {name}: {reason}")]
    Mirror { name: String, reason: String },
    #[error("waiting for the {kind} of volume {name}")]
    Held { name: String, kind: shoal_proto::v1::VolumeOperationKind },
    #[error("the service has {count} mounts, and the limit is {limit}; remove some of them")]
    TooManyMounts { count: usize, limit: usize },
}

impl Unavailable {
    /// Returns the reason for a volume whose data was missing from the backup of its stack.
    pub(crate) fn unrestored(store: &Store, volume: &Volume) -> Self {
        let choices = super::advice::choices(store, volume, '"');
        Self::Unrestored { name: volume.name.clone(), choices }
    }
}

/// Describes the commands that give up the current copy.
fn alternatives(name: &str) -> String {
    format!(
        "use another copy with \"ctl volume adopt {name} --node NODE\", or start empty with \"ctl \
         volume reset {name}\""
    )
}
