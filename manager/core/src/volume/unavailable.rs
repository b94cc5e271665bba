//! The reasons why a task waits for its data, each with its remedy.

use std::fmt;

use shoal_proto::Advice;

use super::describe;
use crate::store::{Store, Volume};

/// Why a task waits for a node, and what an operator can do about it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WaitReason {
    pub(crate) cause: String,
    pub(crate) advice: Option<Advice>,
}

impl WaitReason {
    pub(crate) fn new(cause: String, advice: impl Into<Advice>) -> Self {
        Self { cause, advice: Some(advice.into()) }
    }
}

impl From<String> for WaitReason {
    fn from(cause: String) -> Self {
        Self { cause, advice: None }
    }
}

impl fmt::Display for WaitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.advice {
            Some(advice) => write!(f, "{}; {advice}", self.cause),
            None => f.write_str(&self.cause),
        }
    }
}

/// The reason why no node can provide a mount's data. In the variants, `name` is a volume name or
/// host path, `node` is a node name, and `choices` is the [advice](super::advice::choices).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.reason())]
pub(crate) enum Unavailable {
    NodeRemoved { name: String, node: String, choices: String },
    ProjectNodeRemoved { name: String },
    Missing { name: String, node: String, choices: String },
    Deleted { name: String, node: String, choices: String },
    Stale { name: String, node: String },
    Superseded { name: String, node: String },
    Ambiguous { name: String, nodes: String },
    Unreported { name: String, node: String },
    External { name: String },
    Unfilled { name: String, stack: String },
    Uncopied { original: String, error: String },
    Unrestored { name: String, choices: String },
    Mirror { name: String, reason: WaitReason },
    Held { name: String, kind: shoal_proto::v1::VolumeOperationKind },
    TooManyMounts { count: usize, limit: usize },
}

impl Unavailable {
    /// Returns the reason for a volume whose data was missing from the backup of its stack.
    pub(crate) fn unrestored(store: &Store, volume: &Volume) -> Self {
        let choices = super::advice::choices(store, volume, '"');
        Self::Unrestored { name: volume.name.clone(), choices }
    }

    /// Describes the cause and the advice.
    pub(crate) fn reason(&self) -> WaitReason {
        const REJOIN: &str = "rejoin that host and run \"ctl node reclaim NODE\"";
        match self {
            Self::NodeRemoved { name, node, choices } => WaitReason::new(
                format!("{} is on {node}, which has left the cluster", describe(name)),
                format!("{REJOIN}, or {choices}"),
            ),
            Self::ProjectNodeRemoved { name } => WaitReason::new(
                format!("path {name} is on a node that has left the cluster"),
                format!("{REJOIN}, or deploy the stack again"),
            ),
            Self::Missing { name, node, choices } => WaitReason::new(
                format!("volume {name} is missing on {node}"),
                format!("mount its disk and restart the agent, or {choices}"),
            ),
            Self::Deleted { name, node, choices } => {
                WaitReason::new(format!("volume {name} was deleted on {node}"), choices)
            }
            Self::Stale { name, node } => WaitReason::new(
                format!("{node} has a stale or different copy of {}", describe(name)),
                format!(
                    "find the current copy (\"ctl volume ls --all-nodes\"), {}",
                    alternatives(name)
                ),
            ),
            Self::Superseded { name, node } => WaitReason::new(
                format!(
                    "{node} has a newer copy of {} than the cluster has recorded",
                    describe(name)
                ),
                format!("to use it, run \"ctl volume adopt {name} --node {node}\""),
            ),
            Self::Ambiguous { name, nodes } => WaitReason::new(
                format!("{} exists on several nodes: {nodes}", describe(name)),
                format!(
                    "choose a copy with \"ctl volume adopt {name} --node NODE\" or with a placement \
                     constraint"
                ),
            ),
            Self::Unreported { name, node } => WaitReason::new(
                format!(
                    "{} may exist on {node}, which has not connected since the cluster was restored",
                    describe(name)
                ),
                format!(
                    "start its agent, run \"ctl node reclaim NODE\" if the host has rejoined, or \
                     remove it (\"ctl node rm {node}\")"
                ),
            ),
            Self::External { name } => WaitReason::new(
                format!("external volume {name} not found on any node"),
                "create it with \"ctl volume create\"",
            ),
            Self::Uncopied { original, error } => WaitReason::new(
                match error.as_str() {
                    "" => format!("the preview waits for a copy of the data of stack {original}"),
                    _ => format!("the data of stack {original} cannot be copied: {error}"),
                },
                format!("check the tasks of {original} (\"ctl stack ps {original}\")"),
            ),
            Self::Unfilled { name, stack } => WaitReason::new(
                format!("volume {name} did not receive the original's data"),
                format!(
                    "run \"ctl stack rm -v {stack}\" and clone again, or start empty (\"ctl \
                     volume reset {name}\")"
                ),
            ),
            Self::Unrestored { name, choices } => WaitReason::new(
                format!("the restored backup lacks the data of {}", describe(name)),
                choices,
            ),
            Self::Mirror { name, reason } => WaitReason {
                cause: format!("volume {name}: {}", reason.cause),
                advice: reason.advice.clone(),
            },
            Self::Held { name, kind } => format!("waiting for the {kind} of volume {name}").into(),
            Self::TooManyMounts { count, limit } => WaitReason::new(
                format!("the service has {count} mounts, and the limit is {limit}"),
                "remove some of them",
            ),
        }
    }
}

/// Describes the commands that give up the current copy.
fn alternatives(name: &str) -> String {
    format!(
        "use another copy with \"ctl volume adopt {name} --node NODE\", or start empty (\"ctl \
         volume reset {name}\")"
    )
}
