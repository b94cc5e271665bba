//! Resolves a name to a standalone container or a task on this node.

use std::sync::Arc;

use shoal_core::lookup::LookupError;
use shoal_proto::v1::Task;

use super::{Single, SingleError, Singles};
use crate::engine::task;

/// The container that a name resolved to.
pub(crate) enum Target {
    Single(Arc<Single>),
    Task(Box<Task>),
}

impl Target {
    pub(crate) fn id(&self) -> &str {
        match self {
            Self::Single(single) => &single.id,
            Self::Task(task) => &task.id,
        }
    }
}

impl Singles {
    /// Resolves a name or ID. Full names take precedence over ID prefixes, and standalone
    /// containers over tasks.
    pub(crate) fn target(&self, text: &str) -> Result<Target, SingleError> {
        if let Some(single) = self.called(text) {
            return Ok(Target::Single(single));
        }
        let text = text.trim_start_matches('/');
        match task::find(self.node(), text) {
            Ok(task) => return Ok(Target::Task(Box::new(task))),
            Err(LookupError::Missing { .. }) => {}
            Err(error) => return Err(SingleError::Invalid(error.to_string())),
        }
        match self.find(text) {
            Ok(single) => Ok(Target::Single(single)),
            Err(error) => match task::find_by_id(self.node(), text) {
                Some(task) if matches!(error, SingleError::Missing(_)) => {
                    Ok(Target::Task(Box::new(task)))
                }
                _ => Err(error),
            },
        }
    }
}
