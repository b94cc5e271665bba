//! Resolves a name to a standalone container or a task on this node.

use std::sync::Arc;

use shoal_proto::lookup::LookupError;
use shoal_proto::v1::Task;

use super::{StandaloneContainer, StandaloneContainers, StandaloneError};
use crate::node::Node;
use crate::task;

/// The container that a name resolved to.
pub enum Target {
    Standalone(Arc<StandaloneContainer>),
    Task(Box<Task>),
}

impl Target {
    /// Returns the host PID of the container's init process, or 0 if it is not running.
    pub(crate) fn pid(&self, node: &Node) -> u32 {
        match self {
            Self::Standalone(container) => container.state().pid,
            Self::Task(task) => node.statuses.status(&task.id).map_or(0, |status| status.pid),
        }
    }

    /// Returns the container or task ID.
    pub fn id(&self) -> &str {
        match self {
            Self::Standalone(container) => &container.id,
            Self::Task(task) => &task.id,
        }
    }
}

impl StandaloneContainers {
    /// Fails if `text` selects tasks by their service instead of by a container's own name or ID.
    pub fn reject_service_name(&self, text: &str) -> Result<(), StandaloneError> {
        let text = text.trim_start_matches('/');
        if self.find_exact(text).is_some() {
            return Ok(());
        }
        match task::find(self.node(), text) {
            Ok(task) if task::names::is_container_name(&task, text) => Ok(()),
            Err(LookupError::Missing { .. }) => Ok(()),
            _ => Err(StandaloneError::Missing(text.to_owned())),
        }
    }

    /// Fails if a task's container has the name. A second container would hide it, and usually
    /// write to the same volumes.
    pub(super) fn reject_task_name(&self, name: &str) -> Result<(), StandaloneError> {
        let Some(id) = task::names::holders(self.node()).remove(name) else { return Ok(()) };
        let assigned = self.node().statuses.assignments();
        let service = assigned.task(&id).map_or("", |task| &task.service_name);
        let message = format!(
            "the name {name:?} is already in use by a container of service {service}; choose \
             another name, or remove that service or its stack first"
        );
        Err(StandaloneError::NameInUse { name: name.to_owned(), id, message })
    }

    /// Resolves a name or ID. Full names take precedence over ID prefixes, and standalone
    /// containers over tasks.
    pub fn target(&self, text: &str) -> Result<Target, StandaloneError> {
        if let Some(container) = self.find_exact(text) {
            return Ok(Target::Standalone(container));
        }
        let text = text.trim_start_matches('/');
        match task::find(self.node(), text) {
            Ok(task) => return Ok(Target::Task(Box::new(task))),
            Err(LookupError::Missing { .. }) => {}
            Err(error) => return Err(StandaloneError::Invalid(error.to_string())),
        }
        match self.find(text) {
            Ok(container) => Ok(Target::Standalone(container)),
            Err(error) => match task::find_by_id(self.node(), text) {
                Some(task) if matches!(error, StandaloneError::Missing(_)) => {
                    Ok(Target::Task(Box::new(task)))
                }
                _ => Err(error),
            },
        }
    }
}
